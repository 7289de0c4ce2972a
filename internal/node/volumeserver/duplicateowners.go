package volumeserver

import (
	"slices"

	"holdfast/client/api"
)

// duplicateOwners lists the machines that use the same client owner.
func (cl *clientState) duplicateOwners() []api.DuplicateOwners {
	var out []api.DuplicateOwners
	for _, n := range cl.nfs4.DuplicateOwners() {
		same := api.DuplicateOwners{Name: n.Owner, Reconnects: n.Returns, Last: n.Last.UTC()}
		for _, a := range n.Addresses {
			same.Addresses = append(same.Addresses, a.String())
		}
		out = append(out, same)
	}
	return out
}

// logDuplicateOwners logs new duplicate client owners and returns the names of all duplicates. The
// argument is the result of the previous call.
func (cl *clientState) logDuplicateOwners(told []string) []string {
	var names []string
	for _, n := range cl.duplicateOwners() {
		names = append(names, n.Name)
		if !slices.Contains(told, n.Name) {
			cl.log.Warn("several clients use the same name and cancel each other's sessions, opens and locks: give each machine a unique host name or an nfs4_unique_id",
				"name", n.Name, "addresses", n.Addresses)
		}
	}
	return names
}
