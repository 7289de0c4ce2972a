<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Holdfast web page</short>
  <description>The web page and API of a Holdfast data node. Enable this service in the zone of the administrators.</description>
  <port protocol="tcp" port="7423"/>
</service>
