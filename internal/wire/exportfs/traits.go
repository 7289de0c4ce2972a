package exportfs

import (
	"fmt"
	"net/netip"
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

// Referral is the place to which an export sends NFSv4 clients (RFC 8881 section 11.8). The zero
// value means that the export has files of its own.
type Referral struct {
	// Path is the directory as the NFSv4 clients of the servers see it.
	Path string
	// Servers lists host names and addresses, separated by "+" as in exports(5). Clients try them
	// in order.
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
	r := Referral{Path: text[:at], Servers: strings.NewReplacer("[", "", "]", "").Replace(text[at+1:])}
	for _, host := range r.Hosts() {
		_, notAddr := netip.ParseAddr(host)
		if m, err := ParseMatch(host); notAddr != nil && (err != nil || m.Kind != MatchHost) {
			return Referral{}, fmt.Errorf("%.100q is neither a host name nor an IP address", host)
		}
	}
	return r, CheckPath(r.Path)
}

// Hosts returns the elements of Servers.
func (r Referral) Hosts() []string { return strings.Split(r.Servers, "+") }

// IsSet reports whether r leads anywhere.
func (r Referral) IsSet() bool { return r.Path != "" }
