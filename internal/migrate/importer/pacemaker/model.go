package pacemaker

import (
	"cmp"
	"slices"
	"strings"

	"holdfast/internal/migrate/importer"
)

// cib holds the relevant parts of a Pacemaker configuration (Cluster Information Base). All input
// formats are parsed into this type. Its entries embed the tokens of their statements, which the
// parsers leave for the translation to claim.
type cib struct {
	setup       *importer.Setup
	start       importer.Position
	nodes       []node
	primitives  []primitive
	sets        []set
	locations   []location
	colocations []constraint
	orders      []constraint
	properties  importer.Tokens
	defaults    importer.Tokens // resource defaults
	opDefaults  importer.Tokens
}

type node struct {
	position importer.Position
	name     string
	standby  bool
}

// ensureNode returns the named node, which it adds if necessary.
func (c *cib) ensureNode(at importer.Position, name string) *node {
	i := slices.IndexFunc(c.nodes, func(n node) bool { return n.name == name })
	if i < 0 {
		i = len(c.nodes)
		c.nodes = append(c.nodes, node{position: at, name: name})
	}
	return &c.nodes[i]
}

// primitive is a resource with its agent.
type primitive struct {
	*importer.Token
	id                    string
	class, provider, kind string
	params, meta          importer.Tokens
	ops                   []operation
}

// otherProviders lists the well-known agents whose provider is not heartbeat.
var otherProviders = map[string]string{"drbd": "linbit", "ping": "pacemaker", "controld": "pacemaker"}

// setAgent parses CLASS:PROVIDER:TYPE. The first two parts are optional.
func (p *primitive) setAgent(text string) {
	// Pacemaker's tools also print the form ocf::heartbeat:IPaddr2.
	class, rest, ok := strings.Cut(strings.Replace(text, "::", ":", 1), ":")
	if !ok {
		class = "ocf"
		rest = text
	}
	p.class = class
	p.kind = rest
	if class != "ocf" {
		return
	}

	provider, kind, hasProvider := strings.Cut(rest, ":")
	if !hasProvider {
		provider = cmp.Or(otherProviders[rest], "heartbeat")
		kind = rest
	}
	p.provider = provider
	p.kind = kind
}

type operation struct {
	*importer.Token
	name  string
	attrs importer.Tokens
}

// set is a group or a clone.
type set struct {
	*importer.Token
	id         string
	isClone    bool
	promotable bool // a clone can also be promotable by a meta-attribute
	members    []string
	meta       importer.Tokens
}

// location is a constraint that attracts a resource to a node or keeps it away.
type location struct {
	*importer.Token
	id, resource, node string
	score              string
	attrs              importer.Tokens
	role               string
	usesRule           bool       // the constraint uses a rule rather than a single node
	nodeRules          []nodeRule // its rules, if all of them only compare the node's name
}

// constraint is a colocation or ordering constraint. The members of an order are in start order.
type constraint struct {
	*importer.Token
	score   string // for an order, it may be the kind
	members []member
	attrs   importer.Tokens // further options of the constraint and of its resource sets
}

// member is a resource in a constraint, with its role in a colocation or its action in an order.
type member struct{ id, qualifier string }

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

// oneOf reports whether text is one of the lower-case words, ignoring case.
func oneOf(text string, words ...string) bool { return slices.Contains(words, strings.ToLower(text)) }

const (
	reasonComment  = "it is a comment"
	reasonInternal = "it configures Pacemaker itself"
)
