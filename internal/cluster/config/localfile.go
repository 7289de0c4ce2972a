package config

import (
	"errors"
	"fmt"
	"os"
	"reflect"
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
	case !reflect.DeepEqual(current.file.settings, l.file.settings):
		return errors.New("the file has changed since the node started; restart the node")
	}
	return nil
}
