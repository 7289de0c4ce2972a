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
	ports    []portRange // empty if the rule mentions no ports
	tcp, udp bool        // the protocols of the ports
	accept   bool
	drop     bool // or reject
	named    bool // refers to a named set, whose content is not checked
}

const standardNFSPort = 2049

type portRange struct{ from, to uint16 }

func (r rule) names(port uint16) bool {
	return slices.ContainsFunc(r.ports, func(p portRange) bool { return p.from <= port && port <= p.to })
}

// ruleset is the part of a firewall that concerns incoming packets.
type ruleset struct {
	closed bool // packets are dropped unless a rule accepts them
	rules  []rule
}

func checkFirewall(ctx context.Context, h *host, cfg *Config) []finding {
	want, _ := requiredPorts(cfg)
	if len(want) == 0 {
		return []finding{skip("The node's ports are not known.")}
	}
	all, found, failed := h.rules(ctx)
	switch {
	case !found && failed != nil:
		return []finding{{api.FindingSkipped, fmt.Sprintf("The firewall rules cannot be read (%v).", failed), "Run this as root."}}
	case !found:
		return []finding{skip("Neither nft nor iptables is installed. A separate check tests whether other nodes respond.")}
	}
	return evaluateFirewall(all, want)
}

// rules reads the nftables rules, and any iptables rules that nft cannot show. found reports
// whether any rules could be read. failed is the error from a command that failed, if any.
func (h *host) rules(ctx context.Context) (all ruleset, found bool, failed error) {
	ask := func(parse func(string) ruleset, name string, arg ...string) (out string) {
		out, err := h.command(ctx, name, arg...)
		if err != nil {
			if !errors.Is(err, exec.ErrNotFound) {
				failed = fmt.Errorf("%s %s: %w", name, strings.Join(arg, " "), err)
			}
			return ""
		}
		found = true
		r := parse(out)
		all.closed = all.closed || r.closed
		all.rules = append(all.rules, r.rules...)
		return out
	}
	nft := ask(parseNft, "nft", "list", "ruleset")
	if !found || strings.Contains(nft, " xt ") || h.read("/proc/net/ip_tables_names") != "" {
		ask(parseIptables, "iptables", "-S")
	}
	return all, found, failed
}

func evaluateFirewall(r ruleset, want []requiredPort) []finding {
	var all []finding
	type need struct {
		requiredPort
		proto string
	}
	var needs []need
	// Only NFSv3 uses UDP, and only at floating addresses, which have a port mapper.
	mapper := slices.ContainsFunc(want, func(w requiredPort) bool { return w.port == portmapPort })
	for _, w := range want {
		needs = append(needs, need{w, "tcp"})
		if mapper && (w.port == portmapPort || w.port == standardNFSPort) {
			w.purpose = "UDP, for the mounts and locks of NFSv3"
			needs = append(needs, need{w, "udp"})
		}
	}
	for _, w := range needs {
		open := fmt.Sprintf("Allow %s port %d (firewall-cmd --permanent --add-port=%[2]d/%[3]s, or ufw allow %[2]d/%[3]s) from the clients or nodes that need it.", strings.ToUpper(w.proto), w.port, w.proto)
		var accepted, dropped, unsure bool
		for _, ru := range r.rules {
			if (w.proto == "tcp" && !ru.tcp) || (w.proto == "udp" && !ru.udp) {
				continue
			}
			accepted = accepted || (ru.accept && ru.names(w.port))
			dropped = dropped || (ru.drop && ru.names(w.port))
			unsure = unsure || (ru.accept && ru.named)
		}
		switch {
		case dropped && !accepted:
			all = append(all, finding{api.FindingWarning, fmt.Sprintf("A rule drops packets for port %d (%s).", w.port, w.purpose), open})
		case r.closed && !accepted && unsure:
			all = append(all, fine("Incoming packets are dropped by default; whether port %d (%s) is allowed depends on named sets.", w.port, w.purpose))
		case r.closed && !accepted:
			all = append(all, finding{api.FindingWarning, fmt.Sprintf("Incoming packets are dropped by default, and no rule allows port %d (%s).", w.port, w.purpose), open})
		}
	}
	switch {
	case all != nil:
		return all
	case r.closed:
		return []finding{fine("The rules allow Holdfast's ports.")}
	default:
		return []finding{fine("No incoming packets for Holdfast's ports are dropped.")}
	}
}

// parseNft parses the output of nft list ruleset.
func parseNft(s string) ruleset {
	var r ruleset
	input := false // inside a base chain of the input hook
	for line := range strings.Lines(s) {
		line = strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(line, "chain "):
			input = false
		case strings.HasPrefix(line, "type "):
			input = strings.Contains(line, "hook input")
			r.closed = r.closed || (input && strings.Contains(line, "policy drop"))
		default:
			words := strings.Fields(strings.NewReplacer(",", " ", "{", " ", "}", " ").Replace(line))
			if len(words) == 0 {
				continue
			}
			verdict := slices.IndexFunc(words, func(w string) bool { return w == "accept" || w == "drop" || w == "reject" })
			if verdict < 0 {
				continue
			}
			ru := rule{accept: words[verdict] == "accept", drop: words[verdict] != "accept"}
			for i, w := range words[:verdict] {
				if w == "dport" {
					tcp := slices.Contains(words[:i], "tcp")
					udp := slices.Contains(words[:i], "udp")
					both := !tcp && !udp && slices.Contains(words[:i], "th")
					ru.tcp = tcp || both
					ru.udp = udp || both
					ru.ports, ru.named = parsePorts(words[i+1 : verdict])
				}
			}
			// Detect a final rule that drops all remaining packets.
			conditions := slices.DeleteFunc(slices.Clone(words[:verdict]), func(w string) bool { return w == "counter" || w == "log" })
			r.closed = r.closed || (input && ru.drop && (len(conditions) == 0 || (len(conditions) == 4 && words[0] == "counter")))
			if ru.ports != nil || ru.named {
				r.rules = append(r.rules, ru)
			}
		}
	}
	return r
}

// parseIptables parses the output of iptables -S.
func parseIptables(s string) ruleset {
	var r ruleset
	for line := range strings.Lines(s) {
		w := strings.Fields(line)
		if len(w) < 3 {
			continue
		}
		if w[0] == "-P" {
			r.closed = r.closed || (w[1] == "INPUT" && w[2] == "DROP")
			continue
		}
		jump := slices.Index(w, "-j")
		if w[0] != "-A" || jump < 0 || jump+1 >= len(w) {
			continue
		}
		target := w[jump+1]
		ru := rule{accept: target == "ACCEPT", drop: target == "DROP" || target == "REJECT"}
		if !ru.accept && !ru.drop {
			continue
		}
		for i, x := range w[:jump] {
			if x == "--dport" || x == "--dports" {
				ru.tcp, ru.udp = slices.Contains(w, "tcp"), slices.Contains(w, "udp")
				ru.ports, ru.named = parsePorts(strings.Split(w[i+1], ","))
			}
		}
		r.closed = r.closed || (ru.drop && w[1] == "INPUT" && jump == 2)
		if ru.ports != nil {
			r.rules = append(r.rules, ru)
		}
	}
	return r
}

// parsePorts parses ports and port ranges, stopping at the first word that is neither. named
// reports whether it found a named set.
func parsePorts(words []string) (all []portRange, named bool) {
	for _, w := range words {
		if strings.HasPrefix(w, "@") {
			return all, true
		}
		from, to, isRange := strings.Cut(w, "-")
		if !isRange {
			from, to, isRange = strings.Cut(w, ":")
		}
		if !isRange {
			to = from
		}
		a, err1 := strconv.ParseUint(from, 10, 16)
		b, err2 := strconv.ParseUint(to, 10, 16)
		if err1 != nil || err2 != nil {
			break
		}
		all = append(all, portRange{uint16(a), uint16(b)})
	}
	return all, false
}
