package exports

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/cli/migrate"
	"holdfast/internal/nfs/export"
)

// readOptions reads the options of a client.
func readOptions(e *migrate.Export, c *migrate.Client, words []string) {
	var known []string
	for _, w := range readFlavors(e, c, words) {
		why, idle := export.IsIgnored(w)
		_, err := export.ParseOptions([]string{toUnsignedID(w)})
		switch {
		case w == "":
		case idle:
			c.Omit(w, cmp.Or(why, "this is always the case in Holdfast"))
		case w == "fsid=0" || w == "fsid=root":
			e.Ask(migrate.RootExport, e.Path)
		case errors.Is(err, export.ErrUnknownOption):
			c.Hold("%s was not recognized", w)
		case err != nil:
			c.Hold("%v", err)
		default:
			known = append(known, toUnsignedID(w))
		}
	}
	c.Options, _ = export.ParseOptions(known) // each option was validated above
}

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

// perFlavor lists the options that apply only to the security flavors named by the preceding sec=
// option.
var perFlavor = []string{"ro", "rw", "secure", "insecure", "root_squash", "no_root_squash", "all_squash", "no_all_squash"}

// readFlavors processes the sec= options and returns the options that apply to AUTH_SYS, the flavor
// that Holdfast supports. Once a sec= option has named AUTH_SYS, it drops per-flavor options that
// follow a sec= option for other flavors only.
func readFlavors(e *migrate.Export, c *migrate.Client, words []string) []string {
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
	case kerberos && sys:
		e.Ask(migrate.NoKerberos)
	case kerberos:
		c.Hold("sec=%s: Kerberos is not supported. With sec=sys, the server trusts the user IDs that a client sends; if that is acceptable, uncomment this entry", strings.Join(flavors, ":"))
	case anonymous && !sys:
		kept = append(kept, "sec=none")
	case len(flavors) > 0 && !sys:
		c.Hold("sec=%s was not recognized", strings.Join(flavors, ":"))
	}
	return kept
}
