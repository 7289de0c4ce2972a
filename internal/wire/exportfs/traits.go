package exportfs

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Traits are the settings of an export, besides its quota, that affect what a request does or
// returns. Every replica therefore needs them. Most exports have the zero value.
type Traits struct {
	Referral Referral
	Audit    AuditLevel
	// MaxIOBytes, if not 0, is the size of the reads and writes that NFSv4 clients are told to use.
	MaxIOBytes uint32
}

// AuditLevel says what an export's audit log records. Each level includes the lower ones.
type AuditLevel uint8

// The values of AuditLevel.
const (
	AuditOff     AuditLevel = iota
	AuditChanges            // and refusals
	AuditOpens
)

// AuditLevels has the name of each AuditLevel.
var AuditLevels = [...]string{"", "changes", "opens"}

// Referral is the place to which an export sends NFSv4 clients (RFC 8881 section 11.15). The zero
// value means that the export has files of its own.
type Referral struct {
	// Path is the directory as the NFSv4 clients of the servers see it.
	Path string
	// Servers lists host names and addresses, separated by "+" as in exports(5). Clients try them
	// in the order of HostsNear.
	Servers string
}

// maxReferralBytes keeps fs_locations within the page that Linux reserves for it.
const maxReferralBytes = 2048

// ParseReferral parses PATH@HOST[+HOST...], as in the option refer= of exports(5).
func ParseReferral(text string) (Referral, error) {
	at := strings.LastIndexByte(text, '@')
	if at < 0 || len(text) > maxReferralBytes {
		return Referral{}, fmt.Errorf("%.100q is not a location such as /home@nas.example.com", text)
	}

	// An IPv6 address may be written in brackets.
	dropBrackets := strings.NewReplacer("[", "", "]", "")
	referral := Referral{Path: text[:at], Servers: dropBrackets.Replace(text[at+1:])}
	for _, host := range referral.Hosts() {
		if _, err := netip.ParseAddr(host); err == nil {
			continue
		}
		if match, err := ParseMatch(host); err != nil || match.Kind != MatchHost {
			return Referral{}, fmt.Errorf("%.100q is neither a host name nor an IP address", host)
		}
	}
	return referral, CheckPath(referral.Path)
}

// Hosts returns the elements of Servers.
func (r Referral) Hosts() []string { return strings.Split(r.Servers, "+") }

// HostsNear returns the hosts in the order in which a client should try them, given addresses that
// it is known to reach. Linux waits for minutes at an address that does not answer.
//
// Addresses that share a longer prefix with a reachable one come first, as in rule 9 of RFC 6724
// section 6. Names keep their places, because Kerberos needs them and the client resolves them.
func (r Referral) HostsNear(reachable ...netip.Addr) []string {
	hosts := r.Hosts()

	var places []int
	var addresses []string
	scores := map[string]int{}
	for place, host := range hosts {
		addr, err := netip.ParseAddr(host)
		if err != nil {
			continue
		}
		places = append(places, place)
		addresses = append(addresses, host)
		for _, known := range reachable {
			scores[host] = max(scores[host], proximity(Canonical(addr), Canonical(known)))
		}
	}

	slices.SortStableFunc(addresses, func(a, b string) int { return scores[b] - scores[a] })
	for i, place := range places {
		hosts[place] = addresses[i]
	}
	return hosts
}

// proximity returns the length of the prefix that two addresses share. It returns 1 if they have
// only their family in common, and 0 if not even that.
func proximity(a, b netip.Addr) int {
	if a.BitLen() != b.BitLen() {
		return 0
	}

	// No network is larger than an IPv4 /8 or an IPv6 /32, so a shorter match is a coincidence.
	shortest := a.BitLen() / 4
	for bits := a.BitLen(); bits >= shortest; bits-- {
		if netip.PrefixFrom(a, bits).Contains(b) {
			return bits
		}
	}
	return 1
}

// IsSet reports whether r leads anywhere.
func (r Referral) IsSet() bool { return r.Path != "" }
