package ganesha

import (
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/cli/migrate"
	"holdfast/internal/nfs/export"
	"holdfast/internal/volume"
)

// clients adds the entries of a block CLIENT.
func (r *reader) clients(e *migrate.Export, b, client *block) {
	for _, who := range list(client.get("clients")) {
		if who == "0.0.0.0" {
			who = "*"
		}
		c := migrate.Client{Place: client.place}
		c.Name(who)
		r.add(e, c, client, b, r.defaults)
	}
}

// add adds an entry whose rights are in blocks, the most specific first. Ganesha takes the first
// entry that matches a client, Holdfast the most specific one: where that makes a difference, it is
// said.
func (r *reader) add(e *migrate.Export, c migrate.Client, blocks ...*block) {
	none := !readRights(e, &c, blocks)
	if c.Match == "*" && none {
		return // as for all whom no entry matches
	}
	mine, err := export.ParseMatch(c.Match)
	for _, o := range e.Clients {
		theirs, wrong := export.ParseMatch(o.Match)
		switch {
		case err != nil || wrong != nil:
		case theirs.Covers(mine):
			e.Leave("Clients "+c.Match, "an entry before it counts for them")
			return
		case apart(theirs, mine):
		case denies(&o) && !none:
			c.Hold("this lets in %s, whom %v keeps out. There is no entry for that here: name those who may instead", o.Match, o.Place)
		case mine.Kind < theirs.Kind && o.Options != c.Options:
			c.Ask("for a client that %s matches too, this entry counts here, being more specific, and to Ganesha that one", o.Match)
		}
	}
	if none {
		c.Hold("%s", noAccess)
	}
	e.Clients = append(e.Clients, c)
}

// noAccess marks the entries that keep clients out.
const noAccess = "Access_Type = None keeps these clients out, for which there is no entry here: leave it out if no other entry lets them in"

func denies(c *migrate.Client) bool {
	return slices.ContainsFunc(c.Remarks, func(r migrate.Remark) bool { return r.Text == noAccess })
}

// apart reports whether no client is matched by both, for certain.
func apart(a, b export.Match) bool {
	numeric := func(m export.Match) bool { return m.Kind == export.MatchNetwork || m.Addr.IsValid() }
	return numeric(a) && numeric(b) && !a.Covers(b) && !b.Covers(a)
}

// squashes are the values of Squash.
var squashes = map[string]volume.SquashMode{
	"none": volume.SquashNone, "noidsquash": volume.SquashNone, "norootsquash": volume.SquashNone,
	"root": volume.SquashRoot, "rootsquash": volume.SquashRoot, "rootid": volume.SquashRoot, "rootidsquash": volume.SquashRoot,
	"all": volume.SquashAll, "allsquash": volume.SquashAll, "allanonymous": volume.SquashAll,
}

// readRights reads what the clients of an entry may do, and reports whether that is anything.
func readRights(e *migrate.Export, c *migrate.Client, blocks []*block) bool {
	c.Options = export.DefaultOptions()
	c.Options.Insecure = !isTrue(first("privilegedport", blocks...))
	access := text(first("access_type", blocks...))
	switch strings.ToLower(access) {
	case "", "none":
		return false
	case "rw", "ro":
		c.Options.ReadOnly = strings.EqualFold(access, "ro")
	default:
		c.Hold("Access_Type = %s: clients may read and write here, or only read", access)
	}
	if squash := text(first("squash", blocks...)); squash != "" {
		if mode, ok := squashes[strings.ReplaceAll(strings.ToLower(squash), "_", "")]; ok {
			c.Options.Squash = mode
		} else {
			c.Hold("Squash = %s was not understood", squash)
		}
	}
	readID(c, &c.Options.AnonUID, first("anonymous_uid", blocks...))
	readID(c, &c.Options.AnonGID, first("anonymous_gid", blocks...))
	readFlavors(e, c, list(first("sectype", blocks...)))
	return true
}

// readID reads a user or group, if the setting is there; -2 is the one before the last.
func readID(c *migrate.Client, id *uint32, s *setting) {
	if s == nil {
		return
	}
	n, err := strconv.ParseInt(strings.Join(s.values, ""), 0, 64)
	if err != nil || n < -1<<31 || n >= 1<<32 {
		c.Hold("%s = %s was not understood", s.spelled, strings.Join(s.values, ", "))
		return
	}
	*id = uint32(n)
}

// readFlavors says what becomes of Kerberos.
func readFlavors(e *migrate.Export, c *migrate.Client, flavors []string) {
	sys := len(flavors) == 0 || slices.Contains(flavors, "sys")
	kerberos := slices.ContainsFunc(flavors, func(f string) bool { return strings.HasPrefix(f, "krb5") })
	switch {
	case kerberos && sys:
		e.Ask(migrate.NoKerberos)
	case kerberos:
		c.Hold("SecType = %s: there is no Kerberos here. With sec=sys a client is believed who its users are: if that will do, let it in", strings.Join(flavors, ", "))
	case !sys:
		c.Options.NoAuth = true
	}
}
