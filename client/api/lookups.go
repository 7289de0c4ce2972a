package api

import "holdfast/internal/cluster/right"

var (
	// OpAccounts looks up Unix users and groups in the responding node's name service. It leaves
	// out those that are unknown, or that the service has not found in time.
	OpAccounts = public[AccountOptions, []Account]("GET /v1/accounts", right.Read, Costly)
	// OpNetworks lists the IP networks in which the responding node has an address, such as
	// 10.0.0.0/24. The network in which it talks to the other nodes comes first.
	OpNetworks = public[None, []string]("GET /v1/networks", right.Read)
)

// MaxAccounts limits the users and groups in one AccountOptions.
const MaxAccounts = 200

// AccountOptions name up to 200 users and Unix groups, each by its ID or by its name.
type AccountOptions struct {
	Users  []string `json:"user,omitzero"`  // may be repeated
	Groups []string `json:"group,omitzero"` // may be repeated
}

// Account is a Unix user or group as a node knows it. Clients may know its ID by another name.
type Account struct {
	Kind string `json:"kind"` // user or group
	ID   uint32 `json:"id"`
	Name string `json:"name"`
}
