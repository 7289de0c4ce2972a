package migrate

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/nfs/export"
)

// SetOptions sets the options of c, an entry of e, from words in the syntax of exports(5).
func (c *Client) SetOptions(e *Export, words []string) {
	var known []string
	squashAll := false // independent of root_squash, whichever comes first
	for _, w := range readFlavors(e, c, words) {
		name, _, hasValue := strings.Cut(w, "=")
		why, idle := export.IsIgnored(w)
		_, err := export.ParseOptions([]string{toUnsignedID(w)})
		switch {
		case w == "":
		case w == "all_squash" || w == "no_all_squash":
			squashAll = w == "all_squash"
		case w == "acl":
			c.Ask("acl: volumes have no ACLs; `getfacl -R -s -p %s` lists the files that have one", e.Path)
		case w == "fsid=0" || w == "fsid=root":
			e.NFS4Root = true
		case errors.Is(err, export.ErrUnknownOption), idle && hasValue && !slices.Contains(ignoredWithValue, name):
			c.Hold("%s was not recognized", w)
		case idle:
			c.Omit(w, cmp.Or(why, "this is always the case in Holdfast"))
		case err != nil:
			c.Hold("%v", err)
		default:
			known = append(known, toUnsignedID(w))
		}
	}
	if squashAll {
		known = append(known, "all_squash")
	}
	c.Options, _ = export.ParseOptions(known) // each option was validated above
}

// ignoredWithValue lists the ignored options that take a value.
var ignoredWithValue = []string{"fsid", "mountpoint", "mp", "reexport", "xprtsec"}

// toUnsignedID converts a negative user or group ID to the unsigned form that Holdfast expects:
// anonuid=-2 is the second-highest ID.
func toUnsignedID(option string) string {
	name, id, _ := strings.Cut(option, "=")
	n, err := strconv.ParseInt(id, 10, 32)
	if err != nil || n >= 0 {
		return option
	}
	return name + "=" + strconv.FormatUint(uint64(uint32(n)), 10)
}

// Flavors lists the names of the security flavors.
var Flavors = []string{"sys", "unix", "none", "null", "krb5", "krb5i", "krb5p"}

// perFlavor lists the options that apply only to the security flavors named by the preceding sec=
// option.
var perFlavor = []string{"ro", "rw", "secure", "insecure", "root_squash", "no_root_squash", "all_squash", "no_all_squash"}

// readFlavors processes the sec= options and returns the options that apply to AUTH_SYS, the flavor
// that Holdfast supports. Once a sec= option has named AUTH_SYS, it drops per-flavor options that
// follow a sec= option for other flavors only.
func readFlavors(e *Export, c *Client, words []string) []string {
	var kept, flavors []string
	sys, counts := false, true
	for _, w := range words {
		list, ok := strings.CutPrefix(w, "sec=")
		switch {
		case ok:
			these := strings.Split(list, ":")
			flavors = append(flavors, these...)
			has := slices.Contains(these, "sys") || slices.Contains(these, "unix")
			counts = has || !sys
			sys = sys || has
		case counts || !slices.Contains(perFlavor, w):
			kept = append(kept, w)
		}
	}
	anonymous := slices.Contains(flavors, "none") || slices.Contains(flavors, "null")
	kerberos := slices.ContainsFunc(flavors, func(f string) bool { return strings.HasPrefix(f, "krb5") })
	switch {
	case slices.ContainsFunc(flavors, func(f string) bool { return !slices.Contains(Flavors, f) }):
		c.Hold("sec=%s was not recognized", strings.Join(flavors, ":"))
	case kerberos && sys:
		e.Ask(NoKerberos)
	case kerberos:
		c.Hold("sec=%s: Kerberos is not supported. With sec=sys, the server trusts the user IDs that a client sends; if that is acceptable, uncomment this entry", strings.Join(flavors, ":"))
	case anonymous && !sys:
		kept = append(kept, "sec=none")
	}
	return kept
}
