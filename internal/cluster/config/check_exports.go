package config

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"holdfast/internal/nfs/export"
	"holdfast/internal/volume"
)

func (d *decoder) exports(exports []Export, key string) {
	for i := range exports {
		e, at := &exports[i], fmt.Sprintf("%s[%d]", key, i)
		if d.required(at + ".path") {
			d.exportPath(exports, i, key)
		}
		if !d.required(at+".clients") || d.bad[at+".clients"] {
			continue
		}
		if len(e.Clients) == 0 {
			d.failAt(at+".clients", `no client could use this export; to allow all clients, write {match: "*", options: [ro]}`)
		}
		for j := range e.Clients {
			d.client(&e.Clients[j], fmt.Sprintf("%s.clients[%d]", at, j))
			if k := HiddenBy(e.Clients[:j], e.Clients[j]); k >= 0 {
				d.failAt(fmt.Sprintf("%s.clients[%d].match", at, j), "the entry for %s would never apply, because the earlier entry for %s matches all of its clients; move it up or remove it", e.Clients[j].Match, e.Clients[k].Match)
			}
		}
	}
	if err := checkExportTable(exports); err != nil {
		d.failAt(key, "%s", err)
	}
}

// HiddenBy returns the index of an earlier entry that makes c ineffective, or -1. Such an entry
// matches all clients of c and has different options. Only entries of the same kind, such as two
// networks, can hide each other, because among those the first match wins.
func HiddenBy(earlier []Client, c Client) int {
	match, err := export.ParseMatch(c.Match)
	options, optionsErr := export.ParseOptions(c.Options)
	if err != nil || optionsErr != nil {
		return -1
	}
	for i, e := range earlier {
		if m, err := export.ParseMatch(e.Match); err == nil && m.Kind == match.Kind && m.Covers(match) {
			if o, err := export.ParseOptions(e.Options); err == nil && o != options {
				return i
			}
			break
		}
	}
	return -1
}

// checkExportTable checks the constraints that apply to a volume's export table as a whole. It
// skips invalid and duplicate paths, which are reported separately.
func checkExportTable(exports []Export) error {
	var specs []volume.ExportSpec
	seen := make(map[string]bool)
	for _, e := range exports {
		if export.CheckPath(e.Path) == nil && !seen[e.Path] {
			specs, seen[e.Path] = append(specs, volume.ExportSpec{Path: e.Path}), true
		}
	}
	return volume.CheckExports(specs)
}

func (d *decoder) exportPath(exports []Export, i int, key string) {
	at := fmt.Sprintf("%s[%d].path", key, i)
	if d.bad[at] {
		return
	}
	if err := export.CheckPath(exports[i].Path); err != nil {
		d.failAt(at, "%s", err)
		return
	}
	if p := exports[i].Path; strings.ContainsRune(p, utf8.RuneError) || strings.ContainsFunc(p, unicode.IsControl) {
		d.failAt(at, "export path %q must be valid UTF-8 without control characters", p)
		return
	}
	for j := range i {
		other := fmt.Sprintf("%s[%d].path", key, j)
		if d.usable(other) && exports[j].Path == exports[i].Path {
			d.failAt(at, "%s is already exported (%s); an export can have only one client list", exports[i].Path, d.where(other))
			return
		}
	}
}

func (d *decoder) client(c *Client, key string) {
	if d.required(key+".match") && !d.bad[key+".match"] {
		if _, err := export.ParseMatch(c.Match); err != nil {
			d.failAt(key+".match", "%s", err)
		}
	}
	for i, opt := range c.Options {
		at := fmt.Sprintf("%s.options[%d]", key, i)
		if d.bad[at] {
			continue
		}
		if _, err := export.ParseOptions([]string{opt}); err != nil {
			if meant := nearest(opt, export.OptionNames); meant != "" && errors.Is(err, export.ErrUnknownOption) {
				d.failAt(at, "unknown export option %q; did you mean %q?", opt, meant)
			} else {
				d.failAt(at, "%s", err)
			}
		}
	}
}
