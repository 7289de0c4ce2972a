<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Holdfast nodes</short>
  <description>Traffic between the nodes of a Holdfast cluster, and remote administration. Enable this service in the zone of the other nodes.</description>
  <port protocol="tcp" port="7420"/>
</service>
