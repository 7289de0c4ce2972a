// Package exports reads exports(5), the configuration of the kernel NFS server.
package exports

import (
	"path"
	"path/filepath"
	"slices"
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
	setup := new(importer.Setup)
	etc := strings.TrimSuffix(filepath.Dir(name), "exports.d")
	setup.ReadKernelSettings(etc, open)

	for _, words := range entries(string(text)) {
		position := importer.Position{File: name, Line: words[0].line}
		dir := words[0].text
		if !path.IsAbs(dir) {
			setup.Ask(position,
				"%q is not a path; if this line continues the previous one, end the previous line with a backslash",
				dir)
			continue
		}

		export := importer.Export{
			Position:           position,
			Path:               path.Clean(dir),
			Dir:                path.Clean(dir),
			AdmitsOuterClients: true,
		}
		readClients(&export, words[1:])
		export.CheckReferral()
		setup.Exports = append(setup.Exports, export)
	}
	return setup
}

// readClients reads the client list of an export.
func readClients(export *importer.Export, words []word) {
	var defaults [][]string // options given as -rw,sync, which apply to all following clients
	bareClient := ""        // the previous client, if it had no options of its own
	for i := 0; i < len(words); i++ {
		client := importer.Client{Position: importer.Position{File: export.Position.File, Line: words[i].line}}
		text := words[i].text
		if options, ok := strings.CutPrefix(text, "-"); ok {
			defaults = append(defaults, strings.Split(options, ","))
			if i == len(words)-1 && len(export.Clients) > 0 {
				export.Ask("no client follows %s, so exportfs applies these options to all clients; "+
					"add an entry for * if you want that", text)
			}
			continue
		}

		// Spaces between the parentheses have split the entry into several words.
		for strings.Contains(text, "(") && !strings.Contains(text, ")") && i+1 < len(words) {
			i++
			text += words[i].text
			if !client.Held {
				client.Hold("the options contain spaces, so exportfs rejects this line")
			}
		}

		match, optionList, hasOptions := strings.Cut(text, "(")
		optionList, rest, closed := strings.Cut(optionList, ")")
		endsAtParenthesis := closed && rest == ""
		if hasOptions && !endsAtParenthesis {
			client.Hold("%q is not of the form CLIENT(OPTIONS), so exportfs rejects this line", text)
		}
		if match == "" {
			match = "*"
			if bareClient != "" {
				client.Hold(
					"the space before %q allows all clients and gives %s the default options; did you mean %s(%s)?",
					"(", bareClient, bareClient, optionList)
			}
		}

		client.SetKernelMatch(match)
		optionLists := append(slices.Clip(defaults), strings.Split(optionList, ","))
		client.SetOptions(export, optionLists...)
		export.Clients = append(export.Clients, client)

		bareClient = match
		if hasOptions {
			bareClient = ""
		}
	}

	if len(export.Clients) == 0 {
		client := importer.Client{Position: export.Position, Match: "*"}
		client.Hold("no client is specified, which allows all clients")
		client.SetOptions(export, defaults...)
		export.Clients = append(export.Clients, client)
	}
}
