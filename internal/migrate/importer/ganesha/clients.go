package ganesha

import (
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/migrate/importer"
	"holdfast/internal/wire/exportfs"
)

// clients adds the entries of a CLIENT block.
func (r *reader) clients(e *importer.Export, b, client *block) {
	matches := list(client.get("clients"))
	if len(matches) == 0 {
		client.Ask("this block lists no clients")
	}
	for _, match := range matches {
		if match == "0.0.0.0" {
			match = "*"
		}
		c := importer.Client{Position: client.place}
		c.SetMatch(match)
		r.add(e, c, client, b, r.defaults)
	}
}

// add appends a client entry to e. Its permissions come from the given blocks, which are ordered
// most specific first. Ganesha uses the first entry that matches a client, whereas Holdfast uses
// the most specific entry, so a remark is added where that makes a difference.
func (r *reader) add(e *importer.Export, c importer.Client, blocks ...*block) {
	none := !readRights(e, &c, blocks)
	if r.deniesRest {
		e.Omit("Clients "+c.Match, "an earlier entry already denies all clients")
		return
	}
	if c.Match == "*" && none {
		r.deniesRest = true
		return // clients that match no entry are denied anyway
	}
	mine, err := exportfs.ParseMatch(c.Match)
	for _, o := range e.Clients {
		theirs, wrong := exportfs.ParseMatch(o.Match)
		switch {
		case err != nil || wrong != nil:
		case theirs.Covers(mine):
			e.Omit("Clients "+c.Match, "an earlier entry already matches these clients")
			return
		case disjoint(theirs, mine):
		case o.Denies && !none:
			c.Hold("this entry admits %s, which %v denies. Holdfast has no deny entries; list the allowed clients instead", o.Match, o.Position)
		case mine.Kind < theirs.Kind && o.Options != c.Options:
			c.Ask("for a client that also matches %s, Ganesha uses that entry, but Holdfast uses this one because it is more specific", o.Match)
		}
	}
	if none {
		c.Denies = true
		c.Hold("Access_Type = None denies %s, but Holdfast has no deny entries; make sure that no other entry admits these clients", c.Match)
	}
	e.Clients = append(e.Clients, c)
}

// disjoint reports whether it is certain that no client matches both a and b.
func disjoint(a, b exportfs.Match) bool {
	numeric := func(m exportfs.Match) bool { return m.Kind == exportfs.MatchNetwork || m.Addr.IsValid() }
	return numeric(a) && numeric(b) && !a.Covers(b) && !b.Covers(a)
}

// squashes maps the values of Ganesha's Squash setting to squash modes.
var squashes = map[string]exportfs.SquashMode{
	"none": exportfs.SquashNone, "noidsquash": exportfs.SquashNone, "norootsquash": exportfs.SquashNone,
	"root": exportfs.SquashRoot, "rootsquash": exportfs.SquashRoot, "rootid": exportfs.SquashRoot, "rootidsquash": exportfs.SquashRoot,
	"all": exportfs.SquashAll, "allsquash": exportfs.SquashAll, "allanonymous": exportfs.SquashAll,
}

// readRights reads the permissions of an entry and reports whether they grant any access.
func readRights(e *importer.Export, c *importer.Client, blocks []*block) bool {
	c.Options = exportfs.DefaultOptions()
	c.Options.Insecure = !isTrue(first("privilegedport", blocks...))
	access := text(first("access_type", blocks...))
	switch strings.ToLower(access) {
	case "", "none":
		return false
	case "rw", "ro":
		c.Options.ReadOnly = strings.EqualFold(access, "ro")
	case "mdonly", "mdonly_ro":
		c.Hold("Access_Type = %s: only read-write and read-only access are supported", access)
	default:
		c.HoldUnrecognized("Access_Type = " + access)
	}
	if squash := text(first("squash", blocks...)); squash != "" {
		if mode, ok := squashes[strings.ReplaceAll(strings.ToLower(squash), "_", "")]; ok {
			c.Options.Squash = mode
		} else {
			c.HoldUnrecognized("Squash = " + squash)
		}
	}
	c.Options.NamedGroups = !isTrue(first("manage_gids", blocks...))
	if !c.Options.NamedGroups {
		e.Ask("Manage_Gids: %s", importer.ManagedGroups)
	}
	names := list(first("sectype", blocks...))
	flavors := c.ParseFlavors("SecType = "+strings.Join(names, ", "), names)
	slices.Sort(flavors) // Ganesha offers the strongest first, whatever the order of the list
	var grants []exportfs.Grant
	for _, f := range slices.Backward(flavors) {
		grants = append(grants, exportfs.Grant{Flavor: f, ReadOnly: c.Options.ReadOnly, Squash: c.Options.Squash})
	}
	c.Options.SetGrants(grants)
	c.AskForKeys(e)
	if c.Options.Squash != exportfs.SquashNone || slices.Equal(flavors, []exportfs.Flavor{exportfs.FlavorNone}) {
		c.Options.AnonUID = anonymousID
		c.Options.AnonGID = anonymousID
	}
	readID(c, &c.Options.AnonUID, first("anonymous_uid", blocks...))
	readID(c, &c.Options.AnonGID, first("anonymous_gid", blocks...))
	return true
}

// anonymousID is Ganesha's default for Anonymous_Uid and Anonymous_Gid: -2.
const anonymousID = 1<<32 - 2

// checkRight asks for a decision about an invalid permission setting, whether or not any entry
// ends up using it.
func checkRight(s *setting) {
	var e importer.Export
	var c importer.Client
	readRights(&e, &c, []*block{{settings: []setting{{name: "access_type", values: []string{"rw"}}, *s}}})
	if c.Unrecognized {
		s.Ask("this value was not recognized")
	}
}

// readID reads a user or group ID if the setting is present. Negative IDs wrap around, so -2
// becomes the second-highest ID.
func readID(c *importer.Client, id *uint32, s *setting) {
	if s == nil {
		return
	}
	n, err := strconv.ParseInt(text(s), 0, 64)
	if err != nil || n < -1<<31 || n >= 1<<32 {
		c.HoldUnrecognized(s.originalName + " = " + strings.Join(s.values, ", "))
		return
	}
	*id = uint32(n)
}
