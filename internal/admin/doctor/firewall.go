package doctor

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"holdfast/client/api"
)

// Firewall rules can be read, but their effect on a packet depends on things that are unknown here,
// such as sets, marks and the packet's source. This check therefore looks only for two common
// mistakes: packets are dropped by default and no rule allows our ports, or a rule explicitly drops
// packets for our ports.

// rule is the part of an nftables or iptables rule that concerns the destination ports of incoming
// packets.
type rule struct {
	ports        []portRange // empty if the rule mentions no ports
	tcp, udp     bool        // the protocols of the ports
	accept       bool
	drop         bool // or reject
	usesNamedSet bool // refers to a named set, whose content is not checked
}

type portRange struct{ first, last uint16 }

// coversPort reports whether the rule lists the port, alone or in a range.
func (r rule) coversPort(port uint16) bool {
	return slices.ContainsFunc(r.ports, func(p portRange) bool { return p.first <= port && port <= p.last })
}

// ruleset is the part of a firewall that concerns incoming packets.
type ruleset struct {
	dropsByDefault bool // packets are dropped unless a rule accepts them
	rules          []rule
}

func checkFirewall(ctx context.Context, machine *host, cfg *Config) []finding {
	want, _ := requiredPorts(cfg) // checkPorts reports invalid addresses
	if len(want) == 0 {
		return []finding{skip("The node's ports are not known.")}
	}

	firewall, readable, readErr := machine.rules(ctx)
	switch {
	case !readable && readErr != nil:
		return []finding{{
			status: api.FindingSkipped,
			found:  fmt.Sprintf("The firewall rules cannot be read (%v).", readErr),
			advice: "Run this as root.",
		}}
	case !readable:
		return []finding{
			skip("Neither nft nor iptables is installed. A separate check tests whether other nodes respond."),
		}
	}
	return evaluateFirewall(firewall, want)
}

// rules reads the nftables rules, and any iptables rules that nft cannot show. found reports
// whether any rules could be read. failed is the error from a command that failed, if any.
func (h *host) rules(ctx context.Context) (all ruleset, found bool, failed error) {
	// ask runs a command, adds its rules to the results, and returns its output. A program that is
	// not installed is no failure.
	ask := func(parse func(string) ruleset, name string, arg ...string) (out string) {
		out, err := h.command(ctx, name, arg...)
		if err != nil {
			if !errors.Is(err, exec.ErrNotFound) {
				failed = fmt.Errorf("%s %s: %w", name, strings.Join(arg, " "), err)
			}
			return ""
		}

		found = true
		parsed := parse(out)
		all.dropsByDefault = all.dropsByDefault || parsed.dropsByDefault
		all.rules = append(all.rules, parsed.rules...)
		return out
	}

	nft := ask(parseNft, "nft", "list", "ruleset")
	// nft prints "xt" for an extension of iptables that it cannot translate, and does not see the
	// tables of legacy iptables at all.
	untranslated := strings.Contains(nft, " xt ")
	hasLegacyTables := h.read("/proc/net/ip_tables_names") != ""
	if !found || untranslated || hasLegacyTables {
		ask(parseIptables, "iptables", "-S")
	}
	return all, found, failed
}

// opening is a port and protocol that the firewall must allow.
type opening struct {
	requiredPort
	protocol string // tcp or udp
}

// openings returns the ports with each of the protocols that they use.
func openings(want []requiredPort) []opening {
	// Only NFSv3 uses UDP, and only at floating addresses, which have a port mapper.
	hasPortMapper := slices.ContainsFunc(want, func(w requiredPort) bool { return w.port == portmapPort })

	var all []opening
	for _, required := range want {
		all = append(all, opening{requiredPort: required, protocol: "tcp"})

		usedByNFS3 := required.port == portmapPort || required.port == nfsPort
		if hasPortMapper && usedByNFS3 {
			required.purpose = "UDP, for the mounts and locks of NFSv3"
			all = append(all, opening{requiredPort: required, protocol: "udp"})
		}
	}
	return all
}

// appliesTo reports whether the rule concerns a protocol, which is tcp or udp.
func (r rule) appliesTo(protocol string) bool {
	if protocol == "tcp" {
		return r.tcp
	}
	return r.udp
}

// verdicts reports whether any rule accepts the opening's packets, whether any drops them, and
// whether any might accept them through a named set.
func (r ruleset) verdicts(need opening) (accepted, dropped, unsure bool) {
	for _, rule := range r.rules {
		if !rule.appliesTo(need.protocol) {
			continue
		}

		if rule.accept && rule.coversPort(need.port) {
			accepted = true
		}
		if rule.drop && rule.coversPort(need.port) {
			dropped = true
		}
		if rule.accept && rule.usesNamedSet {
			unsure = true
		}
	}
	return accepted, dropped, unsure
}

// evaluateFirewall warns of each port that the rules seem to block. It ignores the order of the
// rules, so it cannot decide between one that accepts a port and one that drops it.
func evaluateFirewall(firewall ruleset, want []requiredPort) []finding {
	var all []finding
	for _, need := range openings(want) {
		accepted, dropped, unsure := firewall.verdicts(need)
		if accepted && dropped {
			// This is no warning, because it is common to accept some networks and drop the rest.
			all = append(all, fine("One rule accepts packets for %s port %d (%s), and another drops them; "+
				"the result depends on their order and conditions.",
				strings.ToUpper(need.protocol), need.port, need.purpose))
		}
		if accepted {
			continue
		}

		advice := fmt.Sprintf("Allow %s port %d (firewall-cmd --permanent --add-port=%[2]d/%[3]s, "+
			"or ufw allow %[2]d/%[3]s) from the clients or nodes that need it.",
			strings.ToUpper(need.protocol), need.port, need.protocol)
		switch {
		case dropped:
			all = append(all, finding{
				status: api.FindingWarning,
				found:  fmt.Sprintf("A rule drops packets for port %d (%s).", need.port, need.purpose),
				advice: advice,
			})
		case firewall.dropsByDefault && unsure:
			all = append(all, fine(
				"Incoming packets are dropped by default; whether port %d (%s) is allowed depends on named sets.",
				need.port, need.purpose))
		case firewall.dropsByDefault:
			all = append(all, finding{
				status: api.FindingWarning,
				found: fmt.Sprintf("Incoming packets are dropped by default, and no rule allows port %d (%s).",
					need.port, need.purpose),
				advice: advice,
			})
		}
	}

	switch {
	case all != nil:
		return all
	case firewall.dropsByDefault:
		return []finding{fine("The rules allow Holdfast's ports.")}
	default:
		return []finding{fine("No incoming packets for Holdfast's ports are dropped.")}
	}
}

// parseNft parses the output of nft list ruleset.
func parseNft(output string) ruleset {
	var firewall ruleset
	inInputChain := false // inside a base chain of the input hook
	for line := range strings.Lines(output) {
		line = strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(line, "chain "):
			inInputChain = false

		case strings.HasPrefix(line, "type "):
			// A base chain starts with a line such as "type filter hook input priority 0; policy
			// drop;".
			inInputChain = strings.Contains(line, "hook input")
			if inInputChain && strings.Contains(line, "policy drop") {
				firewall.dropsByDefault = true
			}

		default:
			parsed, dropsAll := parseNftRule(line)
			if inInputChain && dropsAll {
				firewall.dropsByDefault = true
			}
			if parsed.ports != nil || parsed.usesNamedSet {
				firewall.rules = append(firewall.rules, parsed)
			}
		}
	}
	return firewall
}

// parseNftRule parses one line of a chain, and reports whether it drops all packets that reach it.
// A line without a verdict yields the zero rule.
func parseNftRule(line string) (parsed rule, dropsAll bool) {
	// A rule looks like "tcp dport { 111, 2049 } accept": the conditions, and then the verdict.
	words := strings.Fields(strings.NewReplacer(",", " ", "{", " ", "}", " ").Replace(line))
	verdict := slices.IndexFunc(words, func(w string) bool { return w == "accept" || w == "drop" || w == "reject" })
	if verdict < 0 {
		return rule{}, false
	}

	parsed = rule{accept: words[verdict] == "accept", drop: words[verdict] != "accept"}
	match := words[:verdict]
	for i, word := range match {
		if word != "dport" {
			continue
		}

		tcp := slices.Contains(match[:i], "tcp")
		udp := slices.Contains(match[:i], "udp")
		anyTransport := !tcp && !udp && slices.Contains(match[:i], "th") // "transport header"
		parsed.tcp = tcp || anyTransport
		parsed.udp = udp || anyTransport
		parsed.ports, parsed.usesNamedSet = parsePorts(match[i+1:])
	}
	return parsed, parsed.drop && unconditional(match)
}

// unconditional reports whether the words before an nftables verdict only count or log packets.
func unconditional(match []string) bool {
	const counterWords = 4 // "packets N bytes N"

	others := slices.DeleteFunc(slices.Clone(match), func(w string) bool { return w == "counter" || w == "log" })
	if len(others) == 0 {
		return true
	}
	return len(others) == counterWords && match[0] == "counter"
}

// parseIptables parses the output of iptables -S, whose lines have the forms "-P CHAIN POLICY" and
// "-A CHAIN CONDITIONS... -j TARGET".
func parseIptables(output string) ruleset {
	var firewall ruleset
	for line := range strings.Lines(output) {
		words := strings.Fields(line)
		if len(words) < 3 {
			continue
		}

		command, chain := words[0], words[1]
		dropsByPolicy := command == "-P" && chain == "INPUT" && words[2] == "DROP"
		if dropsByPolicy {
			firewall.dropsByDefault = true
		}

		jump := slices.Index(words, "-j")
		hasTarget := jump >= 0 && jump+1 < len(words)
		if command != "-A" || !hasTarget {
			continue
		}
		target := words[jump+1]
		parsed := rule{accept: target == "ACCEPT", drop: target == "DROP" || target == "REJECT"}
		if !parsed.accept && !parsed.drop {
			continue
		}

		for i, word := range words[:jump] {
			if word == "--dport" || word == "--dports" {
				parsed.tcp = slices.Contains(words, "tcp")
				parsed.udp = slices.Contains(words, "udp")
				parsed.ports, parsed.usesNamedSet = parsePorts(strings.Split(words[i+1], ","))
			}
		}

		noConditions := jump == 2 // "-j" directly follows the chain
		dropsAllInput := parsed.drop && chain == "INPUT" && noConditions
		if dropsAllInput {
			firewall.dropsByDefault = true
		}
		if parsed.ports != nil {
			firewall.rules = append(firewall.rules, parsed)
		}
	}
	return firewall
}

// parsePorts parses ports and port ranges, stopping at the first word that is neither.
// usesNamedSet reports whether it found a named set.
func parsePorts(words []string) (all []portRange, usesNamedSet bool) {
	for _, word := range words {
		if strings.HasPrefix(word, "@") {
			return all, true
		}

		// nft writes a range with a hyphen, and iptables with a colon.
		firstText, lastText, isRange := strings.Cut(word, "-")
		if !isRange {
			firstText, lastText, isRange = strings.Cut(word, ":")
		}
		if !isRange {
			lastText = firstText
		}

		first, firstErr := strconv.ParseUint(firstText, 10, 16)
		last, lastErr := strconv.ParseUint(lastText, 10, 16)
		if firstErr != nil || lastErr != nil {
			break
		}
		all = append(all, portRange{first: uint16(first), last: uint16(last)})
	}
	return all, false
}
