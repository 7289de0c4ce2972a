package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"holdfast/internal/wire/exportfs"
)

func (d *decoder) exports(exports []Export, key string) {
	seen := make(map[string]string, len(exports))
	for i := range exports {
		e, at := &exports[i], fmt.Sprintf("%s[%d]", key, i)
		if key := at + ".path"; d.usable(key) && seen[e.Path] != "" {
			d.failAt(key, "%s is already exported (%s); an export can have only one client list", e.Path, d.where(seen[e.Path]))
		} else if d.usable(key) {
			seen[e.Path] = key
		}
		d.quota(&e.Quota, at+".quota")
		d.rateLimit(e.Limit, at+".limit")
		d.claim(e.Claim, at+".claim")
		d.snapshotSchedule(e.Snapshots, at+".snapshots")
		if !d.usable(at + ".clients") {
			continue
		}
		if len(e.Clients) == 0 {
			d.failAt(at+".clients", `no client could use this export; to allow all clients, write {match: "*", options: [ro]}`)
		}
		for j := range e.Clients {
			if k := HiddenBy(e.Clients[:j], e.Clients[j]); k >= 0 {
				d.failAt(fmt.Sprintf("%s.clients[%d].match", at, j), "the entry for %s would never apply, because the earlier entry for %s matches all of its clients; move it up or remove it", e.Clients[j].Match, e.Clients[k].Match)
			}
		}
	}
	valid := slices.DeleteFunc(slices.Clone(exports), func(e Export) bool {
		_, first := seen[e.Path]
		delete(seen, e.Path)
		return !first
	})
	if err := CheckExportTable(valid); err != nil {
		d.failAt(key, "%s", err)
	}
}

// HiddenBy returns the index of an earlier entry that makes c ineffective, or -1. Such an entry
// matches all clients of c and has different options. Only entries of the same kind, such as two
// networks, can hide each other, because among those the first match wins.
func HiddenBy(earlier []Client, c Client) int {
	match, err := exportfs.ParseMatch(c.Match)
	options, optionsErr := exportfs.ParseOptions(c.Options)
	if err != nil || optionsErr != nil {
		return -1
	}
	for i, e := range earlier {
		if m, err := exportfs.ParseMatch(e.Match); err == nil && m.Kind == match.Kind && m.Covers(match) {
			if o, err := exportfs.ParseOptions(e.Options); err == nil && o != options {
				return i
			}
			break
		}
	}
	return -1
}

// CheckExportTable checks the constraints that apply to a volume's exports as a whole.
func CheckExportTable(exports []Export) error {
	limits := 0
	for i := range exports {
		limits += len(exports[i].Quota.Users) + len(exports[i].Quota.Groups)
	}
	if limits > maxOwnerLimits {
		return fmt.Errorf("%d users and groups have quotas of their own, but a volume allows %d; use each_user or each_group for the usual limit", limits, maxOwnerLimits)
	}
	return errors.Join(exportfs.CheckPaths(pathsOf(exports)), checkReferralPaths(exports))
}

func checkExportPath(path string) error {
	err := exportfs.CheckPath(path)
	if err == nil && (strings.ContainsRune(path, utf8.RuneError) || strings.ContainsFunc(path, unicode.IsControl)) {
		return fmt.Errorf("export path %q must be valid UTF-8 without control characters", path)
	}
	return err
}

func checkExportOption(option string) error {
	_, err := exportfs.ParseOptions([]string{option})
	if errors.Is(err, exportfs.ErrUnknownOption) {
		if meant := nearest(option, exportfs.OptionNames); meant != "" {
			return fmt.Errorf("unknown export option %q; did you mean %q?", option, meant)
		}
	}
	return err
}

// Validate validates an export that does not come from a file. The keys of its Errors are relative
// to the export.
func (e *Export) Validate() error {
	v := NewVolume("any")
	v.Address, v.Listen, v.Exports = Address{Kind: AddressListen}, "127.0.0.1:2049", []Export{*e}
	err := (&Spec{Volumes: []VolumeSpec{v}}).Validate()
	if errs, ok := errors.AsType[Errors](err); ok {
		for _, one := range errs {
			one.Key = strings.TrimPrefix(one.Key, "volumes[0].exports[0].")
		}
	}
	return err
}
