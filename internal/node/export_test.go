package node

var ProtocolRights = protocolRights
