<?xml version="1.0" encoding="UTF-8"?>
<!-- IEX TOPS 1.5 and 1.6, DEEP 1.0 and DEEP+ 1.0. No type byte has two layouts. -->
<messageSchema package="iex" id="0" version="0" byteOrder="littleEndian">
  <types>
    <composite name="messageHeader"><type name="templateId" primitiveType="uint8"/></composite>
    <composite name="Price">
      <type name="mantissa" primitiveType="int64" maxValue="999999999999999999"/>
      <type name="exponent" primitiveType="int8" presence="constant">-4</type>
    </composite>
    <type name="Time" primitiveType="int64" semanticType="UTCTimestamp"/>
    <type name="Symbol" primitiveType="char" length="8"/>
    <type name="Reason" primitiveType="char" length="4"/>
    <enum name="Side" encodingType="char"><validValue name="buy">8</validValue><validValue name="sell">5</validValue></enum>
    <type name="Buy" primitiveType="char" presence="constant" column="true">buy</type>
    <type name="Sell" primitiveType="char" presence="constant" column="true">sell</type>
  </types>
  <message id="T" name="trade">
    <field name="flags" type="uint8"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="size" type="uint32"/>
    <field name="price" type="Price"/>
    <field name="trade_id" type="int64"/>
  </message>
  <message id="B" name="trade_break">
    <field name="flags" type="uint8"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="size" type="uint32"/>
    <field name="price" type="Price"/>
    <field name="trade_id" type="int64"/>
  </message>
  <message id="Q" name="quote">
    <field name="flags" type="uint8"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="bid_size" type="uint32"/>
    <field name="bid_price" type="Price"/>
    <field name="ask_price" type="Price"/>
    <field name="ask_size" type="uint32"/>
  </message>
  <message id="56" name="price_level">
    <field name="side" type="Buy"/>
    <field name="flags" type="uint8"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="size" type="uint32"/>
    <field name="price" type="Price"/>
  </message>
  <message id="53" name="price_level">
    <field name="side" type="Sell"/>
    <field name="flags" type="uint8"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="size" type="uint32"/>
    <field name="price" type="Price"/>
  </message>
  <message id="a" name="add_order">
    <field name="side" type="Side"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="order_id" type="int64"/>
    <field name="size" type="uint32"/>
    <field name="price" type="Price"/>
  </message>
  <message id="M" name="order_modify">
    <field name="flags" type="uint8"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="order_id" type="int64"/>
    <field name="size" type="uint32"/>
    <field name="price" type="Price"/>
  </message>
  <message id="R" name="order_delete">
    <field name="timestamp_ns" type="Time" offset="1"/>
    <field name="symbol" type="Symbol"/>
    <field name="order_id" type="int64"/>
  </message>
  <message id="L" name="order_executed">
    <field name="flags" type="uint8"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="order_id" type="int64"/>
    <field name="size" type="uint32"/>
    <field name="price" type="Price"/>
    <field name="trade_id" type="int64"/>
  </message>
  <message id="C" name="clear_book">
    <field name="timestamp_ns" type="Time" offset="1"/>
    <field name="symbol" type="Symbol"/>
  </message>
  <message id="X" name="official_price">
    <field name="price_type" type="char"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="price" type="Price"/>
  </message>
  <message id="A" name="auction">
    <field name="auction_type" type="char"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="paired_shares" type="uint32"/>
    <field name="reference_price" type="Price"/>
    <field name="indicative_clearing_price" type="Price"/>
    <field name="imbalance_shares" type="uint32"/>
    <field name="imbalance_side" type="char"/>
    <field name="extension_number" type="uint8"/>
    <field name="scheduled_auction_time" type="uint32"/>
    <field name="auction_book_clearing_price" type="Price"/>
    <field name="collar_reference_price" type="Price"/>
    <field name="lower_auction_collar_price" type="Price"/>
    <field name="upper_auction_collar_price" type="Price"/>
  </message>
  <message id="S" name="system_event">
    <field name="event_code" type="char"/>
    <field name="timestamp_ns" type="Time"/>
  </message>
  <message id="D" name="security_directory">
    <field name="flags" type="uint8"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="round_lot_size" type="uint32"/>
    <field name="adjusted_poc_close" type="Price"/>
    <field name="luld_tier" type="uint8"/>
  </message>
  <message id="H" name="trading_status">
    <field name="status" type="char"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="reason" type="Reason"/>
  </message>
  <message id="I" name="retail_liquidity">
    <field name="indicator" type="char"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
  </message>
  <message id="O" name="operational_halt">
    <field name="status" type="char"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
  </message>
  <message id="P" name="short_sale">
    <field name="in_effect" type="uint8"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
    <field name="detail" type="char"/>
  </message>
  <message id="E" name="security_event">
    <field name="event_code" type="char"/>
    <field name="timestamp_ns" type="Time"/>
    <field name="symbol" type="Symbol"/>
  </message>
</messageSchema>
