package node

const ReconcileRetry = reconcileRetry

var ProtocolRights = protocolRights
