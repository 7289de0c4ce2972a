package node

const (
	ReconcileRetry  = reconcileRetry
	StatusNotLeader = statusNotLeader
)

var (
	ProtocolRights = protocolRights
	HasStatus      = hasStatus
)
