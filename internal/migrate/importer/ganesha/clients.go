package ganesha

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/migrate/importer"
	"holdfast/internal/wire/exportfs"
)

// clients adds the entries of a CLIENT block.
func (r *reader) clients(export *importer.Export, exportBlock, clientBlock *block) {
	matches := list(clientBlock.get("clients"))
	if len(matches) == 0 {
		clientBlock.Ask("this block lists no clients")
	}

	for _, match := range matches {
		if match == "0.0.0.0" { // Ganesha's other spelling of all clients
			match = "*"
		}
		client := importer.Client{Position: clientBlock.place}
		client.SetMatch(match)
		r.addClient(export, client, clientBlock, exportBlock, r.defaults)
	}
}

// addClient appends a client entry to export. Its permissions come from the given blocks, which are
// ordered most specific first. Ganesha uses the first entry that matches a client, whereas Holdfast
// uses the most specific entry, so a remark is added where that makes a difference.
func (r *reader) addClient(export *importer.Export, client importer.Client, blocks ...*block) {
	grantsAccess := readRights(export, &client, blocks)
	denies := !grantsAccess
	if r.deniesRest {
		export.Omit("Clients "+client.Match, "an earlier entry already denies all clients")
		return
	}
	if client.Match == "*" && denies {
		r.deniesRest = true
		return // clients that match no entry are denied anyway
	}

	mine, err := exportfs.ParseMatch(client.Match)
	for _, earlier := range export.Clients {
		theirs, theirErr := exportfs.ParseMatch(earlier.Match)
		if err != nil || theirErr != nil {
			continue
		}
		switch {
		case theirs.Covers(mine):
			export.Omit("Clients "+client.Match, "an earlier entry already matches these clients")
			return
		case disjoint(theirs, mine):
			// The order of the two entries makes no difference.
		case earlier.Denies && grantsAccess:
			client.Hold("this entry admits %s, which %v denies. Holdfast has no deny entries; "+
				"list the allowed clients instead", earlier.Match, earlier.Position)
		case mine.Kind < theirs.Kind && earlier.Options != client.Options: // a lower kind is more specific
			client.Ask("for a client that also matches %s, Ganesha uses that entry, but Holdfast uses this one "+
				"because it is more specific", earlier.Match)
		}
	}

	if denies {
		client.Denies = true
		client.Hold("Access_Type = None denies %s, but Holdfast has no deny entries; "+
			"make sure that no other entry admits these clients", client.Match)
	}
	export.Clients = append(export.Clients, client)
}

// disjoint reports whether it is certain that no client matches both a and b.
func disjoint(a, b exportfs.Match) bool {
	numeric := func(m exportfs.Match) bool { return m.Kind == exportfs.MatchNetwork || m.Addr.IsValid() }
	overlap := a.Covers(b) || b.Covers(a)
	return numeric(a) && numeric(b) && !overlap
}

// squashes maps the values of Ganesha's Squash setting to squash modes.
var squashes = map[string]exportfs.SquashMode{
	"none":         exportfs.SquashNone,
	"noidsquash":   exportfs.SquashNone,
	"norootsquash": exportfs.SquashNone,
	"root":         exportfs.SquashRoot,
	"rootsquash":   exportfs.SquashRoot,
	"rootid":       exportfs.SquashRoot,
	"rootidsquash": exportfs.SquashRoot,
	"all":          exportfs.SquashAll,
	"allsquash":    exportfs.SquashAll,
	"allanonymous": exportfs.SquashAll,
}

// readRights sets client.Options from the blocks, of which the first that has a setting wins, and
// reports whether the options grant any access. export receives the remarks that concern all of its
// clients.
func readRights(export *importer.Export, client *importer.Client, blocks []*block) bool {
	client.Options = exportfs.DefaultOptions()
	client.Options.Insecure = !isTrue(firstSetting("privilegedport", blocks...))

	access := text(firstSetting("access_type", blocks...))
	switch strings.ToLower(access) {
	case "", "none":
		return false
	case "rw", "ro":
		client.Options.ReadOnly = strings.EqualFold(access, "ro")
	case "mdonly", "mdonly_ro":
		client.Hold("Access_Type = %s: only read-write and read-only access are supported", access)
	default:
		client.HoldUnrecognized("Access_Type = " + access)
	}

	if squash := text(firstSetting("squash", blocks...)); squash != "" {
		if mode, ok := squashes[strings.ReplaceAll(strings.ToLower(squash), "_", "")]; ok {
			client.Options.Squash = mode
		} else {
			client.HoldUnrecognized("Squash = " + squash)
		}
	}

	managesGIDs := isTrue(firstSetting("manage_gids", blocks...))
	client.Options.NamedGroups = !managesGIDs
	if managesGIDs {
		export.Ask("Manage_Gids: %s", importer.ManagedGroups)
	}

	names := list(firstSetting("sectype", blocks...))
	flavors := client.ParseFlavors("SecType = "+strings.Join(names, ", "), names)
	slices.Sort(flavors) // Ganesha offers the strongest first, whatever the order of the list
	var grants []exportfs.Grant
	for _, f := range slices.Backward(flavors) {
		grants = append(grants, exportfs.Grant{
			Flavor:   f,
			ReadOnly: client.Options.ReadOnly,
			Squash:   client.Options.Squash,
		})
	}
	client.Options.SetGrants(grants)
	client.AskForKeys(export)

	// Ganesha's anonymous IDs differ from Holdfast's, which matters only if users are mapped to
	// them.
	squashesUsers := client.Options.Squash != exportfs.SquashNone
	onlyAnonymous := slices.Equal(flavors, []exportfs.Flavor{exportfs.FlavorNone})
	if squashesUsers || onlyAnonymous {
		client.Options.AnonUID = anonymousID
		client.Options.AnonGID = anonymousID
	}
	readID(client, &client.Options.AnonUID, firstSetting("anonymous_uid", blocks...))
	readID(client, &client.Options.AnonGID, firstSetting("anonymous_gid", blocks...))
	return true
}

// anonymousID is Ganesha's default for Anonymous_Uid and Anonymous_Gid: -2.
const anonymousID = 1<<32 - 2

// checkRight asks for a decision about an invalid permission setting, whether or not any entry ends
// up using it. It validates the setting by running readRights on a scratch entry.
func checkRight(s *setting) {
	var export importer.Export
	var client importer.Client
	// readRights reads the other settings only for an entry that grants some access.
	readWrite := setting{name: "access_type", values: []string{"rw"}}
	trial := &block{settings: []setting{readWrite, *s}}
	readRights(&export, &client, []*block{trial})
	if client.Unrecognized {
		s.Ask("this value was not recognized")
	}
}

// readID reads a user or group ID if the setting is present. Negative IDs wrap around, so -2
// becomes the second-highest ID.
func readID(client *importer.Client, id *uint32, s *setting) {
	if s == nil {
		return
	}

	n, err := strconv.ParseInt(text(s), 0, 64)
	if err != nil || n < math.MinInt32 || n > math.MaxUint32 {
		client.HoldUnrecognized(s.originalName + " = " + strings.Join(s.values, ", "))
		return
	}
	*id = uint32(n)
}
