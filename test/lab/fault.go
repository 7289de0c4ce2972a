package lab

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
)

// Drop specifies which packets a bridge drops between its ports. Both ports must be on the same
// network, because the bridges are independent.
type Drop struct {
	// From and To are the sender's and receiver's ports. An empty value matches any port.
	From, To string
	// Above restricts the drop to packets larger than this many bytes, like a switch without jumbo
	// frames. Zero matches all packets.
	Above int
	// Percent is the share of packets to drop, in a fixed but irregular pattern. Zero means all.
	Percent int
}

// rule returns the drop in nft syntax.
func (d Drop) rule() string {
	var match []string
	if d.From != "" {
		match = append(match, fmt.Sprintf("iifname %q", d.From))
	}
	if d.To != "" {
		match = append(match, fmt.Sprintf("oifname %q", d.To))
	}
	if d.Above > 0 {
		match = append(match, fmt.Sprintf("meta length > %d", d.Above))
	}

	if d.Percent > 0 {
		// Packets are numbered modulo 1,000, and a fixed random sample of the numbers is dropped.
		shuffled := rand.New(rand.NewPCG(1, 1)).Perm(1000)
		var lost []string
		for _, i := range shuffled[:10*d.Percent] {
			lost = append(lost, fmt.Sprint(i))
		}
		match = append(match, fmt.Sprintf("numgen inc mod 1000 { %s }", strings.Join(lost, ", ")))
	}
	return strings.Join(append(match, "drop"), " ")
}

// dropTable is the nft table that holds one chain per call to Lose.
const dropTable = "lab"

// chains numbers the chains of this process.
var chains atomic.Int32

// Lose drops packets as they cross the bridges, until heal is called. The loss is not visible on
// any interface.
func (n *Network) Lose(drops ...Drop) (heal func() error, err error) {
	chain := fmt.Sprintf("lose%d", chains.Add(1))
	nft := func(command string) error {
		return run("ip", "netns", "exec", n.hub, "nft", command)
	}

	commands := []string{
		"add table bridge " + dropTable,
		"add chain bridge " + dropTable + " " + chain + " { type filter hook forward priority 0; }",
	}
	for _, d := range drops {
		commands = append(commands, "add rule bridge "+dropTable+" "+chain+" "+d.rule())
	}
	if err := nft(strings.Join(commands, "; ")); err != nil {
		return nil, err
	}

	return func() error {
		flushErr := nft("flush chain bridge " + dropTable + " " + chain)
		deleteErr := nft("delete chain bridge " + dropTable + " " + chain)
		return errors.Join(flushErr, deleteErr)
	}, nil
}
