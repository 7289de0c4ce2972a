package config

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"holdfast/internal/wire/exportfs"
)

// checkExports validates a volume's exports, first each by itself and then all together.
func (d *decoder) checkExports(exports []Export, key string) {
	seen := make(map[string]string, len(exports))
	for i := range exports {
		export := &exports[i]
		exportKey := fmt.Sprintf("%s[%d]", key, i)

		if pathKey := exportKey + ".path"; d.usable(pathKey) {
			if firstKey := seen[export.Path]; firstKey != "" {
				d.failAt(pathKey, "%s is already exported%s; an export can have only one client list",
					export.Path, d.aside(firstKey))
			} else {
				seen[export.Path] = pathKey
			}
		}

		d.checkQuota(&export.Quota, exportKey+".quota")
		d.checkRateLimit(export.Limit, exportKey+".limit")
		d.checkClaim(export.Claim, exportKey+".claim")
		d.checkSnapshotSchedule(export.Snapshots, exportKey+".snapshots")
		d.checkClients(export.Clients, exportKey+".clients")
	}

	// Invalid and repeated paths have their errors already, so they are left out of the table.
	valid := make([]Export, 0, len(exports))
	for _, export := range exports {
		if _, first := seen[export.Path]; first {
			valid = append(valid, export)
			delete(seen, export.Path)
		}
	}
	if err := CheckExportTable(valid); err != nil {
		d.failAt(key, "%s", err)
	}
}

// checkClients checks that an export's client list is not empty, and that each entry has an effect.
func (d *decoder) checkClients(clients []Client, key string) {
	if !d.usable(key) {
		return
	}
	if len(clients) == 0 {
		d.failAt(key, "no client could use this export; to allow all clients, %s",
			wording{inFile: `write {match: "*", options: [ro]}`, inForm: "add the client *"})
	}

	for i, client := range clients {
		if earlier := HiddenBy(clients[:i], client); earlier >= 0 {
			d.failAt(fmt.Sprintf("%s[%d].match", key, i),
				"the entry for %s would never apply, because the earlier entry for %s matches all of its clients; "+
					"move it up or remove it", client.Match, clients[earlier].Match)
		}
	}
}

// HiddenBy returns the index of an earlier entry that makes client ineffective, or -1. Such an
// entry matches all clients of client and has different options. Only entries of the same kind,
// such as two networks, can hide each other, because among those the first match wins.
func HiddenBy(earlier []Client, client Client) int {
	match, err := exportfs.ParseMatch(client.Match)
	options, optionsErr := exportfs.ParseOptions(client.Options)
	if err != nil || optionsErr != nil {
		return -1
	}

	for i, entry := range earlier {
		entryMatch, err := exportfs.ParseMatch(entry.Match)
		if err != nil || entryMatch.Kind != match.Kind || !entryMatch.Covers(match) {
			continue
		}

		// This is the entry that the clients get, so later ones do not matter.
		entryOptions, err := exportfs.ParseOptions(entry.Options)
		if err != nil || entryOptions == options {
			return -1
		}
		return i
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
		return fmt.Errorf("%d users and groups have quotas of their own, but a volume allows %d; "+
			"use each_user or each_group for the usual limit", limits, maxOwnerLimits)
	}

	return errors.Join(exportfs.CheckPaths(pathsOf(exports)), checkReferralPaths(exports))
}

func checkExportPath(path string) error {
	if err := exportfs.CheckPath(path); err != nil {
		return err
	}
	if strings.ContainsRune(path, utf8.RuneError) || strings.ContainsFunc(path, unicode.IsControl) {
		return fmt.Errorf("export path %q must be valid UTF-8 without control characters", path)
	}
	return nil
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
	// Validation takes a whole specification, so the export is put into a minimal valid one.
	volume := NewVolume("any")
	volume.Address = Address{Kind: AddressListen}
	volume.Listen = "127.0.0.1:2049"
	volume.Exports = []Export{*e}
	spec := Spec{Volumes: []VolumeSpec{volume}}
	err := spec.Validate()

	if errs, ok := errors.AsType[Errors](err); ok {
		for _, one := range errs {
			one.Key = strings.TrimPrefix(one.Key, "volumes[0].exports[0].")
		}
	}
	return err
}
