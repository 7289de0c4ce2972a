package pacemaker

import (
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
)

// pairs is an ordered list of name-value pairs.
type pairs []migrate.Param

func (p pairs) get(name string) string {
	for _, x := range slices.Backward(p) {
		if x.Name == name {
			return x.Value
		}
	}
	return ""
}

// cib holds the relevant parts of a Pacemaker configuration (Cluster Information Base). All input
// formats are parsed into this type.
type cib struct {
	nodes       []node
	primitives  []primitive
	sets        []set
	locations   []location
	colocations []constraint
	orders      []constraint
	properties  pairs
	defaults    pairs // resource defaults
	opDefaults  pairs
	at          migrate.Position
}

type node struct {
	at      migrate.Position
	name    string
	standby bool
}

// primitive is a resource with its agent.
type primitive struct {
	at                    migrate.Position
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
	at         migrate.Position
	id         string
	clone      bool
	promotable bool
	members    []string
	meta       pairs
}

// location is a constraint that attracts a resource to a node or keeps it away.
type location struct {
	at       migrate.Position
	id       string
	resource string
	node     string
	score    string
	rule     bool // the constraint uses a rule rather than a single node
}

// constraint is a colocation or ordering constraint. Its unsupported field is set if the importer
// cannot parse this form of constraint.
type constraint struct {
	at          migrate.Position
	id          string
	score       string
	names       []string
	unsupported bool
}

// infinitySign returns 1 if score is INFINITY, -1 if it is -INFINITY, and 0 otherwise.
func infinitySign(score string) int {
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
