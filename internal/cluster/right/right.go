// Package right names the rights that requests need. Package cluster gives them to parties.
package right

// Right is an action that only some parties may request.
type Right string

// The rights.
const (
	Vote    Right = "take part in replication"
	Forward Right = "forward client connections"
	Status  Right = "query a node's status"
	Report  Right = "report a node's own address and release"
	Run     Right = "report the state of failover groups"
	Local   Right = "act for the node's own machine"
	Renew   Right = "renew a node certificate"
	Vouch   Right = "act on behalf of other nodes"
	Command Right = "use the internal API"
	Read    Right = "read the configuration and client activity"
	Names   Right = "see the names of files"
	Change  Right = "make changes"
	Data    Right = "read or write entire volumes"
	Files   Right = "browse and restore files"
	Mirror  Right = "send the changes of a mirror"
	Certify Right = "grant access to the cluster"
)
