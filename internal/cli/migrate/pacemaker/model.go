package pacemaker

import (
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
)

// pairs are names with values, in their order.
type pairs []migrate.Param

func (p pairs) get(name string) string {
	for _, x := range slices.Backward(p) {
		if x.Name == name {
			return x.Value
		}
	}
	return ""
}

// cib is a cluster's configuration, as far as it matters here. All notations are read into it.
type cib struct {
	nodes       []node
	primitives  []primitive
	sets        []set
	locations   []location
	colocations []constraint
	orders      []constraint
	properties  pairs
	defaults    pairs // of resources
	opDefaults  pairs
	at          migrate.Place
}

type node struct {
	at      migrate.Place
	name    string
	standby bool
}

// primitive is a resource with its agent.
type primitive struct {
	at                    migrate.Place
	id                    string
	class, provider, kind string
	params, meta          pairs
	ops                   []operation
}

type operation struct {
	name  string
	attrs pairs
}

// set is a group or a clone.
type set struct {
	at         migrate.Place
	id         string
	clone      bool
	promotable bool
	members    []string
	meta       pairs
}

// location is a preference for a node, or against it.
type location struct {
	at       migrate.Place
	id       string
	resource string
	node     string
	score    string
	rule     bool // it depends on more than a node
}

// constraint is between resources; odd says that it has a form that is not read.
type constraint struct {
	at    migrate.Place
	id    string
	score string
	names []string
	odd   bool
}

// infinite tells what a score is that leaves no choice: 1 for, -1 against, 0 neither.
func infinite(score string) int {
	switch strings.ToLower(strings.TrimPrefix(score, "+")) {
	case "inf", "infinity", "mandatory", "1000000":
		return 1
	case "-inf", "-infinity", "-1000000":
		return -1
	}
	return 0
}

func isTrue(text string) bool {
	switch strings.ToLower(text) {
	case "true", "on", "yes", "y", "1":
		return true
	}
	return false
}
