// Package corosync reads corosync.conf, which defines the nodes, links and timing of a Pacemaker
// cluster.
package corosync

import (
	"cmp"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/importer"
)

// Source reads corosync.conf.
type Source struct{}

// Recognizes implements importer.Source.
func (Source) Recognizes(name string) bool {
	return filepath.Base(name) == "corosync.conf" || filepath.Ext(name) == ".corosync"
}

var totem = regexp.MustCompile(`(?m)^\s*totem\s*\{`)

// Detect reports whether text is in this format, regardless of the file name.
func Detect(text []byte) bool { return totem.Match(text) }

const (
	reasonLinks    = "the nodes communicate over TCP, with certificates"
	reasonProtocol = "it tunes Corosync's own protocol"
	reasonVotes    = "groups run while a majority of the nodes, including any witness, is in contact"
)

// ignoredSettings lists the sections and settings that Holdfast does not need, by their full names.
var ignoredSettings = map[string]string{
	"logging":                   "everything is logged to the journal",
	"compatibility":             reasonProtocol,
	"totem.version":             reasonProtocol,
	"totem.config_version":      reasonProtocol,
	"totem.cluster_uuid":        reasonProtocol,
	"totem.clear_node_high_bit": reasonProtocol,
	"totem.token_retransmits_before_loss_const": reasonProtocol,
	"totem.token_retransmit":                    reasonProtocol,
	"totem.join":                                reasonProtocol,
	"totem.consensus":                           reasonProtocol,
	"totem.max_messages":                        reasonProtocol,
	"totem.window_size":                         reasonProtocol,
	"totem.vsftype":                             reasonProtocol,
	"totem.threads":                             reasonProtocol,
	"nodelist.node.nodeid":                      reasonProtocol,
	"totem.cluster_name":                        "`holdfast init --cluster` names the cluster",
	"totem.secauth":                             reasonLinks,
	"totem.crypto_cipher":                       reasonLinks,
	"totem.crypto_hash":                         reasonLinks,
	"totem.transport":                           reasonLinks,
	"totem.ip_version":                          reasonLinks,
	"totem.netmtu":                              reasonLinks,
	"totem.rrp_mode":                            reasonLinks,
	"totem.link_mode":                           reasonLinks,
	"totem.interface.bindnetaddr":               reasonLinks,
	"totem.interface.broadcast":                 reasonLinks,
	"totem.interface.mcastaddr":                 reasonLinks,
	"totem.interface.mcastport":                 reasonLinks,
	"totem.interface.ttl":                       reasonLinks,
	"totem.interface.knet_transport":            reasonLinks,
	"nodelist.node.ring0_addr":                  "a node gets its address when it joins",
	"quorum.provider":                           reasonVotes,
	"quorum.expected_votes":                     reasonVotes,
	"quorum.two_node":                           reasonVotes,
	"quorum.wait_for_all":                       reasonVotes,
	"quorum.last_man_standing":                  reasonVotes,
	"quorum.last_man_standing_window":           reasonVotes,
	"quorum.auto_tie_breaker":                   reasonVotes,
	"totem.keyfile":                             reasonLinks,
	"totem.crypto_model":                        reasonLinks,
	"totem.hold":                                reasonProtocol,
	"system":                                    "it configures Corosync itself",
}

// section is a part of the file between braces. The names of its settings are full names, such as
// totem.token.
type section struct {
	*importer.Token
	settings importer.Tokens
}

// parse returns the sections of a file, at any depth. It registers each section and setting as a
// token of setup. name is the file's name, for their positions.
func parse(setup *importer.Setup, name, text string) []*section {
	const maxDepth = 10
	var all []*section
	open := []*section{{}} // a stack, with the file itself at the bottom
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}

		position := importer.Position{File: name, Line: i + 1}
		current := open[len(open)-1]
		prefix := ""
		if inSection := current.Token != nil; inSection {
			prefix = current.Name + "."
		}

		key, value, isSetting := strings.Cut(line, ":")
		title, opens := strings.CutSuffix(line, "{")
		switch {
		case opens && len(open) < maxDepth:
			inner := &section{Token: setup.AddWord(current.Token, position, prefix+strings.TrimSpace(title))}
			importer.Tokens{inner.Token}.Omit(ignoredSettings)
			all = append(all, inner)
			open = append(open, inner)
		case line == "}" && len(open) > 1:
			open = open[:len(open)-1]
		case isSetting:
			setting := setup.AddSetting(current.Token, position, prefix+strings.TrimSpace(key),
				strings.TrimSpace(value))
			importer.Tokens{setting}.Omit(ignoredSettings)
			current.settings = append(current.settings, setting)
		default:
			setup.Ask(position, "could not parse %q; expected NAME: VALUE, or the start or end of a section", line)
		}
	}

	for _, unclosed := range open[1:] {
		unclosed.Ask("this section has no closing brace")
	}
	return all
}

// Read implements importer.Source. It claims each section and setting that it understands, with
// Use, Omit or Ask. Setup.Check later reports the unclaimed ones as unknown.
func (Source) Read(name string, text []byte, _ importer.Open) *importer.Setup {
	setup := new(importer.Setup)
	membership := &importer.Membership{Position: importer.Position{File: name, Line: 1}}

	var totemSettings importer.Tokens
	var otherLinks importer.Tokens // the link numbers other than 0
	for _, section := range parse(setup, name, string(text)) {
		switch section.Name {
		case "nodelist", "quorum":
			// Only the sections within these have settings to import.
		case "totem":
			totemSettings = append(totemSettings, section.settings...)
		case "totem.interface":
			for _, key := range []string{"totem.interface.ringnumber", "totem.interface.linknumber"} {
				link := section.settings.Find(key)
				if link == nil {
					continue
				}
				number := link.Use()
				if number != "0" {
					otherLinks = append(otherLinks, link)
				}
			}
		case "nodelist.node":
			nodeName := section.settings.Use("nodelist.node.name")
			firstAddress := section.settings.Use("nodelist.node.ring0_addr")
			node := cmp.Or(nodeName, firstAddress)
			membership.Nodes = append(membership.Nodes, node)

			// Any other number of votes stays unclaimed.
			if weight := section.settings.Find("nodelist.node.quorum_votes"); weight != nil && weight.Value == "1" {
				weight.Omit(reasonVotes)
			}
			if address := section.settings.Find("nodelist.node.ring1_addr"); address != nil {
				spec := config.NodeSpec{Name: node, SecondPeer: address.Use()}
				setup.Nodes = append(setup.Nodes, importer.Node{Position: address.Position, Spec: spec})
			}
		case "quorum.device":
			section.Ask("Holdfast uses a witness instead of a quorum device; " +
				"make that machine one with `holdfast node add --role witness`")
		default:
			continue // the section is either omitted already, or gets a remark as unknown
		}
		section.Use()
	}

	// Only the nodes with an address on link 1 (ring1_addr) are in setup.Nodes.
	for _, link := range otherLinks {
		becameSecondPeer := link.Value == "1" && len(setup.Nodes) > 0
		if !becameSecondPeer {
			link.Ask("a node can have one additional link; set its address on that network as second_peer")
		}
	}

	tokenTimeout := totemSettings.Find("totem.token")
	extraPerNode := totemSettings.Find("totem.token_coefficient")
	SetSilence(membership, tokenTimeout, extraPerNode)
	setup.Membership = membership
	return setup
}

// SetSilence sets membership.Silence from Corosync's token timeout and the amount by which it grows
// for each node after the second. Either may be nil. membership.Nodes must already be filled in.
func SetSilence(membership *importer.Membership, token, coefficient *importer.Token) {
	if token == nil {
		return
	}

	milliseconds := func(t *importer.Token, fallback time.Duration) time.Duration {
		const maxBits = 31 // so that the result fits in a Duration
		n, err := strconv.ParseUint(t.Use(), 10, maxBits)
		if err != nil {
			t.Ask("expected a number of milliseconds")
			return fallback
		}
		return time.Duration(n) * time.Millisecond
	}

	const defaultCoefficient = 650 * time.Millisecond
	base := milliseconds(token, 0 /* fallback */)
	perNode := milliseconds(coefficient, defaultCoefficient)
	extraNodes := max(len(membership.Nodes)-2, 0)
	membership.Silence = base + time.Duration(extraNodes)*perNode
	membership.SilenceAt = token.Position
}
