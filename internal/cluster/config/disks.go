package config

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"
)

// EncryptionRequired is the value of VolumeSpec.Encryption that restricts placement.
const EncryptionRequired = "required"

// These values say whether a disk is encrypted.
const (
	EncryptedYes      = "yes"      // dm-crypt is between the file system and every disk
	EncryptedDeclared = "declared" // it is listed in Local.Encrypted
	EncryptedNo       = "no"       // a disk inside the machine is used without dm-crypt
	EncryptedUnknown  = "unknown"
)

// IsEncrypted reports whether one of the Encrypted values satisfies EncryptionRequired.
func IsEncrypted(encrypted string) bool {
	return encrypted == EncryptedYes || encrypted == EncryptedDeclared
}

// DeclaresEncrypted reports whether Encrypted lists a directory.
func (l *Local) DeclaresEncrypted(dir string) bool {
	return slices.Contains(l.Encrypted, filepath.Clean(dir))
}

// decodeStringMap decodes a mapping whose keys are chosen by the user.
func (d *decoder) decodeStringMap(node ast.Node, target reflect.Value, key string, setting *field) {
	pairs, isMapping := pairsOf(node)
	if !isMapping {
		d.fail(positionOfNode(node), key, "expected a mapping, got %s", describe(node))
		return
	}

	all := make(map[string]string)
	for _, pair := range pairs {
		name := pair.Key.GetToken().Value
		if _, twice := all[name]; twice {
			d.fail(positionOf(pair.Key.GetToken()), key+"."+name, "duplicate key")
			continue
		}

		var text string
		d.decodeValue(pair.Value, reflect.ValueOf(&text).Elem(), key+"."+name, setting)
		all[name] = text
	}
	target.Set(reflect.ValueOf(all))
}

// DiskNames returns the names of the node's disks in order.
func (l *Local) DiskNames() []string { return slices.Sorted(maps.Keys(l.Disks)) }

// DiskDir returns the directory of the named disk, or "" if there is no such disk.
func (l *Local) DiskDir(name string) string {
	if l.Disks[name] == "" {
		return ""
	}
	return filepath.Clean(l.Disks[name])
}

// WithDisk returns a copy of l with the directory and the fast part of the named disk. An empty
// value removes the entry.
func (l *Local) WithDisk(name, dir, fast string) *Local {
	next := *l
	next.Disks = withEntry(l.Disks, name, dir)
	next.Fast = withEntry(l.Fast, name, fast)
	return &next
}

// checkDisks validates a node's named disks.
func (d *decoder) checkDisks(local *Local) {
	for _, name := range local.DiskNames() {
		key := "disks." + name
		if !d.usable(key) {
			continue
		}

		if err := checkName(name); err != nil {
			d.failAt(key, "%v", err)
			continue
		}
		if err := local.checkDisk(name); err != nil {
			d.failAt(key, "%v", err)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(local.Fast)) {
		key := "fast." + name
		if err := local.checkFast(name); err != nil && d.usable(key) {
			d.failAt(key, "%v", err)
		}
	}
}

// CheckDisks validates the directories of the disks after flags have changed the settings.
func (l *Local) CheckDisks() error {
	for _, name := range l.DiskNames() {
		if err := l.checkDisk(name); err != nil {
			return fmt.Errorf("disk %s: %w", name, err)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(l.Fast)) {
		if err := l.checkFast(name); err != nil {
			return fmt.Errorf("the fast part of %s: %w", name, err)
		}
	}
	return nil
}

// checkDisk checks that the named disk has a directory of its own.
func (l *Local) checkDisk(name string) error {
	dir := l.Disks[name]
	switch {
	case !filepath.IsAbs(dir):
		return fmt.Errorf("%q must be an absolute path", dir)
	case filepath.Clean(dir) == filepath.Clean(l.Data):
		return fmt.Errorf("%s is the data directory, which volumes use by default; give the disk its own directory",
			dir)
	}
	if err := l.checkNotManaged(dir); err != nil {
		return err
	}

	for _, other := range l.DiskNames() {
		inside := strings.HasPrefix(filepath.Clean(dir)+"/", filepath.Clean(l.Disks[other])+"/")
		if other != name && inside {
			return fmt.Errorf("%s is part of disk %s; give each disk its own directory", dir, other)
		}
	}
	return nil
}

// fastOfData is the key of the data directory in Local.Fast.
const fastOfData = "data"

// FastDir returns the directory of a disk's fast part, or "" if it has none. The empty name stands
// for the data directory.
func (l *Local) FastDir(disk string) string {
	if disk == "" && l.Disks[fastOfData] == "" {
		disk = fastOfData
	}
	if l.Fast[disk] == "" {
		return ""
	}
	return filepath.Clean(l.Fast[disk])
}

// FastDirs maps the directories of the disks that have a fast part to those of the parts.
func (l *Local) FastDirs() map[string]string {
	dirs := map[string]string{}
	for name := range l.Fast {
		dirs[cmp.Or(l.Disks[name], l.Data)] = l.FastDir(name)
	}
	return dirs
}

// checkFast checks one entry of Fast.
func (l *Local) checkFast(name string) error {
	slow := l.Disks[name]
	if slow == "" && name == fastOfData {
		slow = l.Data
	}

	dir := l.Fast[name]
	switch {
	case slow == "":
		return fmt.Errorf("no disk is named %q; use a name from `disks`, or %q for the data directory",
			name, fastOfData)
	case !filepath.IsAbs(dir):
		return fmt.Errorf("%q must be an absolute path", dir)
	case filepath.Clean(dir) == filepath.Clean(slow):
		return fmt.Errorf("%s is the disk itself; specify a directory on an SSD", dir)
	}
	return l.checkNotManaged(dir)
}

// managedDirs are the directories of a disk whose contents the node moves or deletes. They repeat
// the names in package datadir, which the client must not import.
var managedDirs = []string{"volumes", "trash", "restore", "adopt", "release", "kept", "fast-parts"}

// checkNotManaged refuses a place in one of the managedDirs.
func (l *Local) checkNotManaged(dir string) error {
	for _, disk := range append([]string{l.Data}, slices.Sorted(maps.Values(l.Disks))...) {
		for _, name := range managedDirs {
			own := filepath.Join(disk, name)
			if strings.HasPrefix(filepath.Clean(dir)+"/", own+"/") {
				return fmt.Errorf("the node deletes files in %s; specify a directory outside it", own)
			}
		}
	}
	return nil
}
