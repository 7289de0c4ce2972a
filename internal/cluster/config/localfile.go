package config

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
)

// localFile records the path that a Local was read from, and the settings as they were before any
// command-line flags overrode them.
type localFile struct {
	path     string
	settings Local
}

// File returns the path from which LoadLocal read l; empty if l came from elsewhere.
func (l *Local) File() string {
	if l.file == nil {
		return ""
	}
	return l.file.path
}

// CheckFile rereads l's file and returns an error if its settings have changed. Comments and layout
// are ignored. It returns nil if l did not come from a file, or came from a pipe, which cannot be
// reread.
func (l *Local) CheckFile() error {
	if l.file == nil {
		return nil
	}
	if info, err := os.Stat(l.file.path); err == nil && !info.Mode().IsRegular() {
		return nil // a pipe
	}

	current, err := LoadLocal(l.file.path)
	switch {
	case err != nil:
		return fmt.Errorf(
			"the node could not restart with this file; run `holdfast serve --check --config %s` for details",
			l.file.path)
	case !sameSettings(current.file.settings, l.file.settings):
		return errors.New("the file has changed since the node started; restart the node")
	}
	return nil
}

// sameSettings compares two files' settings. A mapping that is empty equals one that is absent.
func sameSettings(a, b Local) bool {
	sameDisks := maps.Equal(a.Disks, b.Disks) && maps.Equal(a.Fast, b.Fast)
	a.Disks, a.Fast = b.Disks, b.Fast
	return sameDisks && reflect.DeepEqual(a, b)
}

// RereadDisk returns a copy of l with the settings that its file now has for the named disk: its
// directory, its fast part, and whether they are declared encrypted. What a flag has set stays.
func (l *Local) RereadDisk(name string) (*Local, error) {
	if l.file == nil {
		return l, nil
	}
	if info, err := os.Stat(l.file.path); err == nil && !info.Mode().IsRegular() {
		return l, nil // a pipe
	}
	current, err := LoadLocal(l.file.path)
	if err != nil {
		return nil, err
	}

	next := *l
	next.file = new(*l.file)
	read := &next.file.settings
	if l.Disks[name] == read.Disks[name] {
		next.Disks = withEntry(l.Disks, name, current.Disks[name])
	}
	if l.Fast[name] == read.Fast[name] {
		next.Fast = withEntry(l.Fast, name, current.Fast[name])
	}
	read.Disks = withEntry(read.Disks, name, current.Disks[name])
	read.Fast = withEntry(read.Fast, name, current.Fast[name])

	// A declaration about any other directory takes effect only at a restart.
	ofOthers := func(dirs []string) []string {
		return slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool {
			return dir == filepath.Clean(next.Disks[name]) || dir == next.FastDir(name)
		})
	}
	if slices.Equal(ofOthers(read.Encrypted), ofOthers(current.Encrypted)) {
		next.Encrypted = current.Encrypted
		read.Encrypted = current.Encrypted
	}
	return &next, next.CheckDisks()
}

// withEntry returns a copy of a mapping with another value for a name, or without the name if the
// value is empty.
func withEntry(mapping map[string]string, name, value string) map[string]string {
	changed := map[string]string{}
	maps.Copy(changed, mapping)
	changed[name] = value
	if value == "" {
		delete(changed, name)
	}
	return changed
}
