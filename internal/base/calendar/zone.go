package calendar

import (
	"archive/zip"
	_ "embed"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
	"sync"
	"time"
)

// database is a copy of lib/time/zoneinfo.zip in the Go distribution, which each release renews.
// Package time/tzdata has the same data, but prefers the machine's own files. Those differ between
// nodes, and a failover must not move a schedule.
//
//go:embed zoneinfo.zip
var database string

var openDatabase = sync.OnceValue(func() *zip.Reader {
	archive, err := zip.NewReader(strings.NewReader(database), int64(len(database)))
	if err != nil {
		panic("the embedded time zones are unreadable: " + err.Error())
	}
	return archive
})

// loaded holds the results of Zone by name.
var loaded sync.Map

// Zone returns the time zone with a name that CheckZone accepts, and UTC for any other. The same
// name always gives the same pointer.
func Zone(name string) *time.Location {
	if name == "" {
		return time.UTC
	}

	zone, known := loaded.Load(name)
	if !known {
		parsed, err := load(name)
		if err != nil {
			parsed = time.UTC
		}
		zone, _ = loaded.LoadOrStore(name, parsed)
	}
	return zone.(*time.Location)
}

func load(name string) (*time.Location, error) {
	rules, err := fs.ReadFile(openDatabase(), name)
	if err != nil {
		return nil, err
	}
	return time.LoadLocationFromTZData(name, rules)
}

// CheckZone returns an error unless name is that of a time zone, such as Europe/Berlin.
func CheckZone(name string) error {
	if _, err := load(name); err == nil {
		return nil
	}

	city := strings.ReplaceAll(path.Base(name), " ", "_")
	for _, file := range openDatabase().File {
		if strings.EqualFold(path.Base(file.Name), city) {
			return fmt.Errorf("%.80q is not a time zone; did you mean %s?", name, file.Name)
		}
	}
	return fmt.Errorf("%.80q is not a time zone; write a name such as Europe/Berlin or UTC, "+
		"as `timedatectl list-timezones` shows them", name)
}

// MachineZone returns the name of this machine's time zone, or "" if that is UTC or unknown.
func MachineZone() string {
	setting, isSet := os.LookupEnv("TZ")
	if isSet && setting != ":/etc/localtime" {
		return zoneIn(strings.TrimPrefix(setting, ":"))
	}
	if target, err := os.Readlink("/etc/localtime"); err == nil {
		return zoneIn(target)
	}

	// Older systems have a copy of the rules instead of a link, and the name in this file.
	name, _ := os.ReadFile("/etc/timezone")
	return zoneIn(strings.TrimSpace(string(name)))
}

// zoneIn is MachineZone for the name of a zone, or the path of its rules.
func zoneIn(text string) string {
	if _, name, isPath := strings.Cut(text, "zoneinfo/"); isPath {
		text = strings.TrimPrefix(name, "posix/")
	}

	zone, err := load(text)
	if err != nil {
		return ""
	}
	if abbreviation, _ := time.Now().In(zone).Zone(); abbreviation == "UTC" {
		return ""
	}
	return text
}
