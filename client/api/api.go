// Package api declares the operations of a node's HTTP API and their messages, which are also what
// `-o json` prints. Programs call the operations through package client.
//
// An operation is declared once, as an [Op] beside its messages. Its route, its right, its client
// method, its OpenAPI entry and its line in the reference follow from that declaration.
package api

import (
	"strings"
	"unicode"
)

// SocketName is the name of the admin socket in a node's data directory.
const SocketName = "holdfast.sock"

// None is the options of a request that has none.
type None struct{}

// List joins names as in English prose: "a", "a and b", "a, b and c".
func List(names []string) string {
	if len(names) < 2 {
		return strings.Join(names, "")
	}
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " and " + names[last]
}

// The values of NodeStatus.Role.
const (
	RoleData    = "data"
	RoleWitness = "witness"
)

// WitnessBit is set in the NodeStatus.ID of a witness.
const WitnessBit = 1 << 32

// AlertCrowded is the alert code for a node with too many volumes. This alert is shown immediately
// when an administrator creates a volume.
const AlertCrowded = "crowded"

// Printable replaces line breaks, other control characters and invalid UTF-8.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, text)
}
