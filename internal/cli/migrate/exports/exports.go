// Package exports reads exports(5), the configuration of the kernel's NFS server.
package exports

import (
	"path"
	"path/filepath"
	"strings"

	"holdfast/internal/cli/migrate"
)

// Source reads /etc/exports and the files of /etc/exports.d.
type Source struct{}

// Knows implements migrate.Source.
func (Source) Knows(name string) bool {
	return filepath.Base(name) == "exports" || filepath.Ext(name) == ".exports"
}

// Read implements migrate.Source. These files include no others.
func (Source) Read(name string, text []byte, _ migrate.Open) *migrate.Setup {
	s := new(migrate.Setup)
	for _, words := range entries(string(text)) {
		at := migrate.Place{File: name, Line: words[0].line}
		folder := words[0].text
		if !path.IsAbs(folder) {
			s.Ask(at, "%q is not a path: if the line goes on with the one above, that has to end with a backslash", folder)
			continue
		}
		e := migrate.Export{Place: at, Path: path.Clean(folder), Open: true}
		readClients(&e, words[1:])
		s.Exports = append(s.Exports, e)
	}
	return s
}

// readClients reads the client list of an export.
func readClients(e *migrate.Export, words []word) {
	var defaults []string // the options of -rw,sync, which are those of all clients behind it
	bare := ""            // the client before, if it has no options of its own
	for i := 0; i < len(words); i++ {
		c := migrate.Client{Place: migrate.Place{File: e.Place.File, Line: words[i].line}}
		text := words[i].text
		if options, ok := strings.CutPrefix(text, "-"); ok {
			defaults = append(defaults, strings.Split(options, ",")...)
			continue
		}
		for strings.Contains(text, "(") && !strings.Contains(text, ")") && i+1 < len(words) {
			i++
			text += words[i].text
			if !c.Held {
				c.Hold("blanks between options, for which exportfs refuses the line")
			}
		}
		who, list, listed := strings.Cut(text, "(")
		list, rest, closed := strings.Cut(list, ")")
		if listed && (!closed || rest != "") {
			c.Hold("%q is not CLIENT(OPTIONS), and exportfs refuses the line", text)
		}
		if who == "" {
			who = "*"
			if bare != "" {
				c.Hold("the blank before %q lets everybody in, and gives %s the defaults; was %s(%s) meant?", "(", bare, bare, list)
			}
		}
		c.Name(who)
		readOptions(e, &c, append(defaults[:len(defaults):len(defaults)], strings.Split(list, ",")...))
		e.Clients = append(e.Clients, c)
		if bare = who; listed {
			bare = ""
		}
	}
	if len(e.Clients) == 0 {
		c := migrate.Client{Place: e.Place, Match: "*"}
		c.Hold("no client is named, which lets everybody in")
		readOptions(e, &c, defaults)
		e.Clients = append(e.Clients, c)
	}
}
