package migrate

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/nfs/export"
)

// SetOptions sets the options of c, an entry of e, from lists in the syntax of exports(5): any
// lists of defaults, followed by the entry's own.
func (c *Client) SetOptions(e *Export, lists ...[]string) {
	var known []string
	squashAll := false // independent of root_squash, whichever comes first
	for _, w := range readFlavors(e, c, lists) {
		name, _, hasValue := strings.Cut(w, "=")
		why, idle := export.IsIgnored(w)
		_, err := export.ParseOptions([]string{toUnsignedID(w)})
		switch {
		case w == "":
		case w == "all_squash" || w == "no_all_squash":
			squashAll = w == "all_squash"
		case w == "insecure_locks" || w == "no_auth_nlm":
			c.Ask("%s: Holdfast checks every lock against the file's permissions, so clients that send no credentials with their locks are refused", w)
		case w == "crossmnt":
			e.CrossMount = true
			c.Omit(w, "a volume is one file system; `holdfast switch --dry-run` reports any that are mounted below its directory")
		case w == "async":
			e.Async = true
			c.Omit(w, why)
		case w == "sync":
			c.Omit(w, "this is the default, `durability: disk`, which applies to the whole volume")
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
// that Holdfast supports, or else to the first flavor. As in exportfs, a flavor starts with all
// options that precede its first mention, and then gets those that follow a mention within a list.
func readFlavors(e *Export, c *Client, lists [][]string) []string {
	var kept, flavors, seen []string // seen has the per-flavor options so far
	own := map[string][]string{}
	for _, list := range lists {
		var active []string
		for _, w := range list {
			names, isFlavor := strings.CutPrefix(w, "sec=")
			switch {
			case isFlavor:
				active = strings.Split(strings.NewReplacer("unix", "sys", "null", "none").Replace(names), ":")
				for _, f := range active {
					if !slices.Contains(flavors, f) {
						flavors, own[f] = append(flavors, f), slices.Clone(seen)
					}
				}
			case slices.Contains(perFlavor, w):
				seen = append(seen, w)
				for _, f := range active {
					own[f] = append(own[f], w)
				}
			default:
				kept = append(kept, w)
			}
		}
	}
	sys := slices.Contains(flavors, "sys")
	switch {
	case sys:
		seen = own["sys"]
	case len(flavors) > 0:
		seen = own[flavors[0]]
	}
	kept = append(kept, seen...)
	anonymous := slices.Contains(flavors, "none")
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
	case anonymous && !slices.Equal(own["none"], own["sys"]):
		c.Ask("sec=none has other options than sec=sys, but an entry has only one set of options; those of sec=sys were imported")
	}
	return kept
}
