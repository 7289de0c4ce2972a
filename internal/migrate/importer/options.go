package importer

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// SetOptions sets the options of c, an entry of e, from lists in the syntax of exports(5): any
// lists of defaults, followed by the entry's own.
func (c *Client) SetOptions(e *Export, lists ...[]string) {
	if c.flavor != "" {
		lists = append(slices.Clip(lists), []string{"sec=" + c.flavor})
	}
	c.kernel = true
	common, grants := readFlavors(c, lists)
	var known []string
	for _, w := range common {
		name, value, hasValue := strings.Cut(w, "=")
		if name == "fsid" {
			c.fsid = strings.Replace(value, "root", "0", 1)
		}
		why, idle := exportfs.IsIgnored(w)
		_, err := exportfs.ParseOptions([]string{toUnsignedID(w)})
		switch {
		case w == "":
		case w == "insecure_locks" || w == "no_auth_nlm":
			c.Ask("%s: Holdfast checks every lock against the file's permissions, so clients that send no credentials with their locks are refused", w)
		case w == "crossmnt":
			e.CrossMount = true
			c.Omit(w, "a volume is one file system; `holdfast switch --dry-run` reports any that are mounted below its directory")
		case name == "refer":
			c.refer(e, value)
		case w == "async":
			e.Async = true
			c.Omit(w, why)
		case w == "sync":
			c.Omit(w, "this is the default, `durability: disk`, which applies to the whole volume")
		case w == "fsid=0" || w == "fsid=root":
			e.NFS4Root = true
		case errors.Is(err, exportfs.ErrUnknownOption), idle && hasValue && !slices.Contains(ignoredWithValue, name):
			c.HoldUnrecognized(w)
		case idle:
			c.Omit(w, cmp.Or(why, "this is always the case in Holdfast"))
		case err != nil:
			c.Hold("%v", err)
		default:
			known = append(known, toUnsignedID(w))
		}
	}
	c.Options, _ = exportfs.ParseOptions(known) // each option was validated above
	c.Options.SetGrants(grants)
	c.AskForKeys(e)
}

// refer makes e a referral, given the value of refer= in its entry c. That lists locations, each
// as PATH@HOST[+HOST...], and separates them by colons.
func (c *Client) refer(e *Export, locations string) {
	first, others, _ := strings.Cut(locations, ":/")
	switch _, err := exportfs.ParseReferral(first); {
	case err != nil:
		c.Hold("refer=: %v", err)
	case e.Refer != "" && e.Refer != first:
		c.Hold("a referral leads all clients to the same place, here %s", e.Refer)
	default:
		e.Refer = first
		if others != "" {
			c.Ask("a referral has one path, so clients are not told of /%s", others)
		}
		c.refers = true
	}
}

// CheckReferral adds a remark if the old server gave only some clients of e a referral.
func (e *Export) CheckReferral() {
	if i := slices.IndexFunc(e.Clients, func(c Client) bool { return !c.refers && !c.Held }); e.Refer != "" && i >= 0 {
		e.Ask("a referral applies to all clients, so %s would no longer see the files in this directory", e.Clients[i].Match)
	}
}

// AskForKeys adds remarks about the keys that the options of c, an entry of e, need.
func (c *Client) AskForKeys(e *Export) {
	if c.Options.NeedsKerberos() {
		e.Ask("Kerberos needs the old server's keytab: once the volume exists, run `holdfast volume keys set VOLUME --keytab /etc/krb5.keytab`")
	}
	if c.Options.Security.Refused.Has(exportfs.TransportPlain) {
		e.Ask("clients trust only the old server's certificate: once the volume exists, give it the files in /etc/tlshd.conf with `holdfast volume keys set`")
	}
}

// ignoredWithValue lists the ignored options that take a value.
var ignoredWithValue = []string{"fsid", "mountpoint", "mp", "reexport"}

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

// readFlavors returns the options that apply to all flavors, and the rights of each flavor. As in
// exportfs, a flavor starts with all options that precede its first mention, and then gets those
// that follow a mention within a list.
func readFlavors(c *Client, lists [][]string) (common []string, grants []exportfs.Grant) {
	var flavors []exportfs.Flavor
	var seen []string // the per-flavor options so far
	own := map[exportfs.Flavor][]string{}
	for _, list := range lists {
		var active []exportfs.Flavor
		for _, w := range list {
			names, isFlavor := strings.CutPrefix(w, "sec=")
			switch {
			case isFlavor:
				active = c.ParseFlavors(w, strings.Split(names, ":"))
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
				common = append(common, w)
			}
		}
	}
	if flavors == nil {
		flavors = []exportfs.Flavor{exportfs.FlavorSys}
		own[exportfs.FlavorSys] = seen
	}
	var anyPort []bool // of the flavors for which the port matters
	for _, f := range flavors {
		o := rightsOf(own[f])
		grants = append(grants, exportfs.Grant{Flavor: f, ReadOnly: o.ReadOnly, Squash: o.Squash})
		if !f.Kerberos() {
			anyPort = append(anyPort, o.Insecure)
		}
	}
	if anyPort == nil { // MOUNT still depends on it
		anyPort = []bool{rightsOf(own[flavors[0]]).Insecure}
	}
	switch {
	case !slices.Contains(anyPort, false):
		common = append(common, "insecure")
	case slices.Contains(anyPort, true):
		c.Ask("only one of sec=sys and sec=none is insecure, but here that option applies to both; it was left out")
	}
	return common, grants
}

// rightsOf parses options in perFlavor. In exportfs, all_squash is independent of root_squash.
func rightsOf(options []string) exportfs.Options {
	var rest, all []string
	for _, w := range options {
		if strings.HasSuffix(w, "all_squash") {
			all = []string{w}
		} else {
			rest = append(rest, w)
		}
	}
	o, _ := exportfs.ParseOptions(append(rest, all...)) // all of them are valid
	return o
}

// ParseFlavors returns the distinct flavors with the given names. If one is unknown, it holds the
// entry because of the named setting.
func (c *Client) ParseFlavors(setting string, names []string) (flavors []exportfs.Flavor) {
	for _, name := range names {
		if f, ok := exportfs.ParseFlavor(name); !ok {
			c.HoldUnrecognized(setting)
		} else if !slices.Contains(flavors, f) {
			flavors = append(flavors, f)
		}
	}
	return flavors
}
