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
		why, idle := export.IsIdle(w)
		_, err := export.ParseOptions([]string{unsigned(w)})
		switch {
		case w == "":
		case idle:
			c.Leave(w, cmp.Or(why, "it is always so"))
		case w == "fsid=0" || w == "fsid=root":
			e.Ask(migrate.RootExport, e.Path)
		case errors.Is(err, export.ErrUnknownOption):
			c.Hold("%s was not understood", w)
		case err != nil:
			c.Hold("%v", err)
		default:
			known = append(known, unsigned(w))
		}
	}
	c.Options, _ = export.ParseOptions(known) // all of which are right
}

// unsigned writes the number of a user or group as Holdfast takes it: anonuid=-2 is the last but
// one.
func unsigned(option string) string {
	name, id, _ := strings.Cut(option, "=")
	n, err := strconv.ParseInt(id, 10, 32)
	if err != nil || n >= 0 {
		return option
	}
	return name + "=" + strconv.FormatUint(uint64(uint32(n)), 10)
}

// perFlavor are the options that a sec= before them restricts to its flavors.
var perFlavor = []string{"ro", "rw", "secure", "insecure", "root_squash", "no_root_squash", "all_squash", "no_all_squash"}

// readFlavors reads the sec= among options, and returns the options that count for AUTH_SYS, which
// is what Holdfast has: all before the first sec= that names it, and those behind one that does.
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
		c.Hold("sec=%s: there is no Kerberos here. With sec=sys a client is believed who its users are: if that will do, let it in", strings.Join(flavors, ":"))
	case anonymous && !sys:
		kept = append(kept, "sec=none")
	case len(flavors) > 0 && !sys:
		c.Hold("sec=%s was not understood", strings.Join(flavors, ":"))
	}
	return kept
}
