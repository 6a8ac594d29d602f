<?xml version="1.0" encoding="UTF-8"?>
<!-- A fixed layout in the form of an SBE schema: some messages of Cboe CFE Multicast PITCH 1.1.6. -->
<messageSchema id="0" version="0" byteOrder="littleEndian">
  <types>
    <composite name="messageHeader">
      <type name="length" primitiveType="uint8"/>
      <type name="templateId" primitiveType="uint8"/>
    </composite>
    <composite name="Price">
      <type name="mantissa" primitiveType="int64"/>
      <type name="exponent" primitiveType="int8" presence="constant">-4</type>
    </composite>
    <composite name="ShortPrice">
      <type name="mantissa" primitiveType="int16"/>
      <type name="exponent" primitiveType="int8" presence="constant">-2</type>
    </composite>
    <type name="Symbol" primitiveType="char" length="6"/>
    <enum name="Side" encodingType="char">
      <validValue name="buy">B</validValue>
      <validValue name="sell">S</validValue>
    </enum>
  </types>
  <message id="32" name="time">
    <field name="seconds" type="uint32"/>
    <field name="epoch_seconds" type="uint32"/>
  </message>
  <!-- Messages with one name share a table. Its columns hold the values of both. -->
  <message id="33" name="add_order">
    <field name="time_offset" type="uint32"/>
    <field name="order_id" type="uint64"/>
    <field name="side" type="Side"/>
    <field name="quantity" type="uint32"/>
    <field name="symbol" type="Symbol"/>
    <field name="price" type="Price"/>
  </message>
  <message id="34" name="add_order">
    <field name="time_offset" type="uint32"/>
    <field name="order_id" type="uint64"/>
    <field name="side" type="Side"/>
    <field name="quantity" type="uint16"/>
    <field name="symbol" type="Symbol"/>
    <field name="price" type="ShortPrice"/>
  </message>
  <message id="39" name="modify_order">
    <field name="time_offset" type="uint32"/>
    <field name="order_id" type="uint64"/>
    <field name="quantity" type="uint32"/>
    <field name="price" type="Price"/>
  </message>
  <message id="40" name="modify_order">
    <field name="time_offset" type="uint32"/>
    <field name="order_id" type="uint64"/>
    <field name="quantity" type="uint16"/>
    <field name="price" type="ShortPrice"/>
  </message>
  <message id="41" name="delete_order">
    <field name="time_offset" type="uint32"/>
    <field name="order_id" type="uint64"/>
  </message>
  <message id="49" name="trading_status">
    <field name="time_offset" type="uint32"/>
    <field name="symbol" type="Symbol"/>
    <!-- An offset counts from the end of the header. -->
    <field name="status" type="char" offset="12"/>
  </message>
</messageSchema>
