<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Holdfast NFS</short>
  <description>NFS versions 3 and 4 as served by Holdfast, including mounts, locks and port lookups. Enable this service in the zone of the clients.</description>
  <port protocol="tcp" port="2049"/>
  <port protocol="udp" port="2049"/>
  <port protocol="tcp" port="111"/>
  <port protocol="udp" port="111"/>
</service>
