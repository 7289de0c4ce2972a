package importer

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// SetOptions sets the options of c, an entry of export, from lists in the syntax of exports(5): any
// lists of defaults, followed by the entry's own. Options that concern the whole export, such as
// async and fsid=0, are recorded in export.
func (c *Client) SetOptions(export *Export, lists ...[]string) {
	// A client such as gss/krb5 stands for all clients with sec=krb5.
	if c.flavor != "" {
		lists = append(slices.Clip(lists), []string{"sec=" + c.flavor})
	}
	c.fromKernel = true
	common, grants := readFlavors(c, lists)

	var known []string
	for _, option := range common {
		if option == "" {
			continue
		}
		name, value, hasValue := strings.Cut(option, "=")
		if name == "fsid" {
			// fsid=root is another spelling of fsid=0.
			c.fsid = strings.Replace(value, "root", "0", 1)
		}

		why, ignored := exportfs.IsIgnored(option)
		_, err := exportfs.ParseOptions([]string{toUnsignedID(option)})
		hasStrayValue := ignored && hasValue && !slices.Contains(ignoredWithValue, name)
		switch {
		case option == "insecure_locks" || option == "no_auth_nlm":
			c.Ask("%s: Holdfast checks every lock against the file's permissions, "+
				"so clients that send no credentials with their locks are refused", option)
		case option == "crossmnt":
			export.CrossMount = true
			c.Omit(option, "a volume is one file system; `holdfast switch --dry-run` reports any that are mounted "+
				"below its directory")
		case option == "zfs_snapdir": // of TrueNAS
			c.Omit(option, "snapshots appear in the directory .snapshot of each export; the old ones are not copied")
		case name == "refer":
			c.refer(export, value)
		case option == "async":
			export.Async = true
			c.Omit(option, why)
		case option == "sync":
			c.Omit(option, "this is the default, `durability: disk`, which applies to the whole volume")
		case option == "fsid=0" || option == "fsid=root":
			export.NFS4Root = true
		case errors.Is(err, exportfs.ErrUnknownOption) || hasStrayValue:
			c.HoldUnrecognized(option)
		case ignored:
			c.Omit(option, cmp.Or(why, "this is always the case in Holdfast"))
		case err != nil:
			c.Hold("%v", err)
		default:
			known = append(known, toUnsignedID(option))
		}
	}

	c.Options, _ = exportfs.ParseOptions(known) // each option was validated above
	c.Options.SetGrants(grants)
	c.AskForKeys(export)
}

// refer makes export a referral, given the value of refer= in its entry c. That lists locations,
// each as PATH@HOST[+HOST...], and separates them by colons.
func (c *Client) refer(export *Export, locations string) {
	first, others, _ := strings.Cut(locations, ":/")
	if _, err := exportfs.ParseReferral(first); err != nil {
		c.Hold("refer=: %v", err)
		return
	}
	if export.Refer != "" && export.Refer != first {
		c.Hold("a referral leads all clients to the same place, here %s", export.Refer)
		return
	}

	export.Refer = first
	if others != "" {
		c.Ask("a referral has one path, so clients are not told of /%s", others)
	}
	c.hasReferral = true
}

// CheckReferral adds a remark if the old server gave only some clients of e a referral.
func (e *Export) CheckReferral() {
	unreferred := slices.IndexFunc(e.Clients, func(c Client) bool { return !c.hasReferral && !c.Held })
	if e.Refer != "" && unreferred >= 0 {
		e.Ask("a referral applies to all clients, so %s would no longer see the files in this directory",
			e.Clients[unreferred].Match)
	}
}

// AskForKeys adds remarks about the keys that the options of c, an entry of export, need.
func (c *Client) AskForKeys(export *Export) {
	if c.Options.AcceptsKerberos() {
		export.Ask("Kerberos needs the old server's keytab: once the volume exists, " +
			"run `holdfast volume keys set VOLUME --keytab /etc/krb5.keytab`")
	}
	if c.Options.Security.Refused.Has(exportfs.TransportPlain) {
		export.Ask("clients trust only the old server's certificate: once the volume exists, " +
			"give it the files in /etc/tlshd.conf with `holdfast volume keys set`")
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

// perFlavorOptions lists the options that apply only to the security flavors named by the preceding
// sec= option.
var perFlavorOptions = []string{
	"ro", "rw", "secure", "insecure", "root_squash", "no_root_squash", "all_squash", "no_all_squash",
}

// readFlavors returns the options that apply to all flavors, and the rights of each flavor. As in
// exportfs, a flavor starts with all options that precede its first mention, and then gets those
// that follow a mention within a list. lists holds any lists of default options, followed by the
// entry's own. Problems become remarks on client.
func readFlavors(client *Client, lists [][]string) (common []string, grants []exportfs.Grant) {
	var flavors []exportfs.Flavor
	var seen []string // the per-flavor options so far
	optionsOf := map[exportfs.Flavor][]string{}
	for _, list := range lists {
		var active []exportfs.Flavor
		for _, option := range list {
			names, isFlavor := strings.CutPrefix(option, "sec=")
			switch {
			case isFlavor:
				active = client.ParseFlavors(option, strings.Split(names, ":"))
				for _, flavor := range active {
					if !slices.Contains(flavors, flavor) {
						flavors = append(flavors, flavor)
						optionsOf[flavor] = slices.Clone(seen)
					}
				}
			case slices.Contains(perFlavorOptions, option):
				seen = append(seen, option)
				for _, flavor := range active {
					optionsOf[flavor] = append(optionsOf[flavor], option)
				}
			default:
				common = append(common, option)
			}
		}
	}

	if flavors == nil {
		flavors = []exportfs.Flavor{exportfs.FlavorSys}
		optionsOf[exportfs.FlavorSys] = seen
	}

	// Holdfast has one option insecure for all flavors. It takes the value from the flavors without
	// Kerberos, because only for those does the client's port matter.
	var insecure []bool
	for _, flavor := range flavors {
		rights := rightsOf(optionsOf[flavor])
		grants = append(grants, exportfs.Grant{Flavor: flavor, ReadOnly: rights.ReadOnly, Squash: rights.Squash})
		if !flavor.Kerberos() {
			insecure = append(insecure, rights.Insecure)
		}
	}
	if insecure == nil {
		// All flavors use Kerberos, but the port still matters for MOUNT.
		insecure = []bool{rightsOf(optionsOf[flavors[0]]).Insecure}
	}

	allInsecure := !slices.Contains(insecure, false)
	someInsecure := slices.Contains(insecure, true)
	switch {
	case allInsecure:
		common = append(common, "insecure")
	case someInsecure:
		client.Ask(
			"only one of sec=sys and sec=none is insecure, but here that option applies to both; it was left out")
	}
	return common, grants
}

// rightsOf parses options in perFlavorOptions. In exportfs, all_squash is independent of
// root_squash, but Holdfast has one mode for both, so only the last all_squash or no_all_squash is
// applied, at the end.
func rightsOf(options []string) exportfs.Options {
	var rest, lastAllSquash []string
	for _, option := range options {
		if strings.HasSuffix(option, "all_squash") {
			lastAllSquash = []string{option}
		} else {
			rest = append(rest, option)
		}
	}

	rights, _ := exportfs.ParseOptions(append(rest, lastAllSquash...)) // all of them are valid
	return rights
}

// ParseFlavors returns the distinct flavors with the given names. If one is unknown, the entry is
// commented out, with a remark that quotes setting, the source text that lists the names.
func (c *Client) ParseFlavors(setting string, names []string) (flavors []exportfs.Flavor) {
	for _, name := range names {
		if flavor, ok := exportfs.ParseFlavor(name); !ok {
			c.HoldUnrecognized(setting)
		} else if !slices.Contains(flavors, flavor) {
			flavors = append(flavors, flavor)
		}
	}
	return flavors
}
