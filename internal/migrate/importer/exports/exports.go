// Package exports reads exports(5), the configuration of the kernel NFS server.
package exports

import (
	"path"
	"path/filepath"
	"strings"

	"holdfast/internal/migrate/importer"
)

// Source reads /etc/exports and the files in /etc/exports.d.
type Source struct{}

// Recognizes implements importer.Source.
func (Source) Recognizes(name string) bool {
	return filepath.Base(name) == "exports" || filepath.Ext(name) == ".exports"
}

// Read implements importer.Source. It also reads the nfs.conf next to the file.
func (Source) Read(name string, text []byte, open importer.Open) *importer.Setup {
	s := new(importer.Setup)
	s.ReadKernelSettings(strings.TrimSuffix(filepath.Dir(name), "exports.d"), open)
	for _, words := range entries(string(text)) {
		at := importer.Position{File: name, Line: words[0].line}
		dir := words[0].text
		if !path.IsAbs(dir) {
			s.Ask(at, "%q is not a path; if this line continues the previous one, end the previous line with a backslash", dir)
			continue
		}
		e := importer.Export{Position: at, Path: path.Clean(dir), Dir: path.Clean(dir), AdmitsOuterClients: true}
		readClients(&e, words[1:])
		e.CheckReferral()
		s.Exports = append(s.Exports, e)
	}
	return s
}

// readClients reads the client list of an export.
func readClients(e *importer.Export, words []word) {
	var defaults [][]string // options given as -rw,sync, which apply to all following clients
	bare := ""              // the previous client, if it had no options of its own
	for i := 0; i < len(words); i++ {
		c := importer.Client{Position: importer.Position{File: e.Position.File, Line: words[i].line}}
		text := words[i].text
		if options, ok := strings.CutPrefix(text, "-"); ok {
			defaults = append(defaults, strings.Split(options, ","))
			if i == len(words)-1 && len(e.Clients) > 0 {
				e.Ask("no client follows %s, so exportfs applies these options to all clients; add an entry for * if you want that", text)
			}
			continue
		}
		for strings.Contains(text, "(") && !strings.Contains(text, ")") && i+1 < len(words) {
			i++
			text += words[i].text
			if !c.Held {
				c.Hold("the options contain spaces, so exportfs rejects this line")
			}
		}
		match, list, listed := strings.Cut(text, "(")
		list, rest, closed := strings.Cut(list, ")")
		if listed && (!closed || rest != "") {
			c.Hold("%q is not of the form CLIENT(OPTIONS), so exportfs rejects this line", text)
		}
		if match == "" {
			match = "*"
			if bare != "" {
				c.Hold("the space before %q allows all clients and gives %s the default options; did you mean %s(%s)?", "(", bare, bare, list)
			}
		}
		c.SetKernelMatch(match)
		c.SetOptions(e, append(defaults[:len(defaults):len(defaults)], strings.Split(list, ","))...)
		e.Clients = append(e.Clients, c)
		bare = match
		if listed {
			bare = ""
		}
	}
	if len(e.Clients) == 0 {
		c := importer.Client{Position: e.Position, Match: "*"}
		c.Hold("no client is specified, which allows all clients")
		c.SetOptions(e, defaults...)
		e.Clients = append(e.Clients, c)
	}
}
