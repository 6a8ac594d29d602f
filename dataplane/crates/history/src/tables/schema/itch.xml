<?xml version="1.0" encoding="UTF-8"?>
<!-- Nasdaq TotalView-ITCH 5.0. Other exchanges use the same type bytes, so lengths and times are checked. -->
<messageSchema package="itch" id="0" version="0" byteOrder="bigEndian" exactLengths="true">
  <types>
    <composite name="messageHeader"><type name="templateId" primitiveType="uint8"/></composite>
    <composite name="Price">
      <type name="mantissa" primitiveType="uint32"/>
      <type name="exponent" primitiveType="int8" presence="constant">-4</type>
    </composite>
    <composite name="Level">
      <type name="mantissa" primitiveType="uint64"/>
      <type name="exponent" primitiveType="int8" presence="constant">-8</type>
    </composite>
    <type name="Locate" primitiveType="uint16" presence="optional" nullValue="0"/>
    <type name="TimeOfDay" primitiveType="uint48" maxValue="86399999999999" checked="true"/>
    <type name="Long" primitiveType="uint64" maxValue="9223372036854775807"/>
    <type name="Symbol" primitiveType="char" length="8"/>
    <type name="Text2" primitiveType="char" length="2"/>
    <type name="Text4" primitiveType="char" length="4"/>
    <enum name="Side" encodingType="char"><validValue name="buy">B</validValue><validValue name="sell">S</validValue></enum>
  </types>
  <message id="A" name="add_order">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="order_id" type="Long"/>
    <field name="side" type="Side"/>
    <field name="size" type="uint32"/>
    <field name="symbol" type="Symbol"/>
    <field name="price" type="Price"/>
  </message>
  <message id="F" name="add_order">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="order_id" type="Long"/>
    <field name="side" type="Side"/>
    <field name="size" type="uint32"/>
    <field name="symbol" type="Symbol"/>
    <field name="price" type="Price"/>
    <field name="mpid" type="Text4"/>
  </message>
  <message id="E" name="order_executed">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="order_id" type="Long"/>
    <field name="size" type="uint32"/>
    <field name="trade_id" type="Long"/>
  </message>
  <message id="C" name="order_executed">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="order_id" type="Long"/>
    <field name="size" type="uint32"/>
    <field name="trade_id" type="Long"/>
    <field name="printable" type="char"/>
    <field name="price" type="Price"/>
  </message>
  <message id="X" name="order_cancel">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="order_id" type="Long"/>
    <field name="size" type="uint32"/>
  </message>
  <message id="D" name="order_delete">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="order_id" type="Long"/>
  </message>
  <message id="U" name="order_replace">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="order_id" type="Long"/>
    <field name="new_order_id" type="Long"/>
    <field name="size" type="uint32"/>
    <field name="price" type="Price"/>
  </message>
  <message id="P" name="trade">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="order_id" type="Long"/>
    <field name="side" type="Side"/>
    <field name="size" type="uint32"/>
    <field name="symbol" type="Symbol"/>
    <field name="price" type="Price"/>
    <field name="trade_id" type="Long"/>
  </message>
  <message id="Q" name="cross_trade">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="size" type="Long"/>
    <field name="symbol" type="Symbol"/>
    <field name="price" type="Price"/>
    <field name="trade_id" type="Long"/>
    <field name="cross_type" type="char"/>
  </message>
  <message id="B" name="trade_break">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="trade_id" type="Long"/>
  </message>
  <message id="I" name="imbalance">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="paired_shares" type="Long"/>
    <field name="imbalance_shares" type="Long"/>
    <field name="imbalance_side" type="char"/>
    <field name="symbol" type="Symbol"/>
    <field name="far_price" type="Price"/>
    <field name="near_price" type="Price"/>
    <field name="reference_price" type="Price"/>
    <field name="cross_type" type="char"/>
    <field name="price_variation" type="char"/>
  </message>
  <message id="S" name="system_event">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="event_code" type="char"/>
  </message>
  <message id="R" name="stock_directory">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="symbol" type="Symbol"/>
    <field name="market_category" type="char"/>
    <field name="financial_status" type="char"/>
    <field name="round_lot_size" type="uint32"/>
    <field name="round_lots_only" type="char"/>
    <field name="issue_classification" type="char"/>
    <field name="issue_sub_type" type="Text2"/>
    <field name="authenticity" type="char"/>
    <field name="short_sale_threshold" type="char"/>
    <field name="ipo_flag" type="char"/>
    <field name="luld_tier" type="char"/>
    <field name="etp_flag" type="char"/>
    <field name="etp_leverage_factor" type="uint32"/>
    <field name="inverse_indicator" type="char"/>
  </message>
  <message id="H" name="trading_action">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="symbol" type="Symbol"/>
    <field name="trading_state" type="char"/>
    <field name="reason" type="Text4" offset="20"/>
  </message>
  <message id="Y" name="reg_sho">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="symbol" type="Symbol"/>
    <field name="reg_sho_action" type="char"/>
  </message>
  <message id="L" name="participant_position">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="mpid" type="Text4"/>
    <field name="symbol" type="Symbol"/>
    <field name="primary_market_maker" type="char"/>
    <field name="market_maker_mode" type="char"/>
    <field name="participant_state" type="char"/>
  </message>
  <message id="V" name="circuit_breaker_levels">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="level_1" type="Level"/>
    <field name="level_2" type="Level"/>
    <field name="level_3" type="Level"/>
  </message>
  <message id="W" name="circuit_breaker_status">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="breached_level" type="char"/>
  </message>
  <message id="K" name="ipo_quoting_period">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="symbol" type="Symbol"/>
    <field name="ipo_release_time_s" type="uint32"/>
    <field name="ipo_release_qualifier" type="char"/>
    <field name="ipo_price" type="Price"/>
  </message>
  <message id="J" name="auction_collar">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="symbol" type="Symbol"/>
    <field name="collar_reference_price" type="Price"/>
    <field name="upper_auction_collar_price" type="Price"/>
    <field name="lower_auction_collar_price" type="Price"/>
    <field name="extension_number" type="uint32"/>
  </message>
  <message id="h" name="operational_halt">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="symbol" type="Symbol"/>
    <field name="market_code" type="char"/>
    <field name="halt_action" type="char"/>
  </message>
  <message id="N" name="retail_interest">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="symbol" type="Symbol"/>
    <field name="interest_flag" type="char"/>
  </message>
  <message id="O" name="direct_listing">
    <field name="stock_locate" type="Locate"/>
    <field name="tracking_number" type="uint16"/>
    <field name="time_of_day_ns" type="TimeOfDay"/>
    <field name="symbol" type="Symbol"/>
    <field name="open_eligibility" type="char"/>
    <field name="minimum_price" type="Price"/>
    <field name="maximum_price" type="Price"/>
    <field name="near_execution_price" type="Price"/>
    <field name="near_execution_time_ns" type="Long"/>
    <field name="lower_collar_price" type="Price"/>
    <field name="upper_collar_price" type="Price"/>
  </message>
</messageSchema>
