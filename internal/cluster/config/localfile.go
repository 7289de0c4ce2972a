package config

import (
	"errors"
	"fmt"
	"os"
	"reflect"
)

// localFile is where a Local was read, and what it said before flags overrode any of it.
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

// CheckFile reads the file of l again, and returns an error if it no longer has the same settings.
// Comments and layout do not count. It returns nil if l has no file that can be read twice.
func (l *Local) CheckFile() error {
	if l.file == nil {
		return nil
	}
	if info, err := os.Stat(l.file.path); err == nil && !info.Mode().IsRegular() {
		return nil // a pipe
	}
	now, err := LoadLocal(l.file.path)
	switch {
	case err != nil:
		return fmt.Errorf("the node could not start with it; `holdfast serve --check --config %s` says why", l.file.path)
	case !reflect.DeepEqual(now.file.settings, l.file.settings):
		return errors.New("it has changed since the node started; restart the node")
	}
	return nil
}
