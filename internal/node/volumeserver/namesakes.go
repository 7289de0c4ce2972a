package volumeserver

import (
	"slices"

	"holdfast/internal/admin/api"
)

// namesakes lists the machines that call themselves the same.
func (s *Server) namesakes() []api.Namesakes {
	var out []api.Namesakes
	for _, n := range s.nfs4.Namesakes() {
		same := api.Namesakes{Name: n.Owner, Returns: n.Returns, Last: n.Last.UTC()}
		for _, a := range n.Addresses {
			same.Addresses = append(same.Addresses, a.String())
		}
		out = append(out, same)
	}
	return out
}

// tellNamesakes tells the log of those that are new, and returns the names of all. told are those
// of the last time.
func (s *Server) tellNamesakes(told []string) []string {
	var names []string
	for _, n := range s.namesakes() {
		names = append(names, n.Name)
		if !slices.Contains(told, n.Name) {
			s.log.Warn("several clients call themselves the same, and end each other's sessions, opens and locks: give each machine a host name of its own, or an nfs4_unique_id",
				"name", n.Name, "addresses", n.Addresses)
		}
	}
	return names
}
