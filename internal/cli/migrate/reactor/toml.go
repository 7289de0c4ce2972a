package reactor

import (
	"bytes"
	"slices"

	"github.com/pelletier/go-toml/v2/unstable"

	"holdfast/internal/cli/migrate"
)

// setting is a value with its full key. An array yields one setting per element.
type setting struct {
	at    migrate.Position
	key   []string
	value string
}

// document reads TOML using the parser's syntax tree, because that is the only way to get line
// numbers.
type document struct {
	name     string
	text     []byte
	settings []setting
}

// parse returns the settings of a file in order, up to the first syntax error.
func parse(name string, text []byte) ([]setting, error) {
	d := document{name: name, text: text}
	var p unstable.Parser
	var table []string
	for p.Reset(text); p.NextExpression(); {
		if e := p.Expression(); e.Kind == unstable.KeyValue {
			d.add(table, migrate.Position{}, e)
		} else {
			var at migrate.Position
			if table, at = d.key(e); table[0] != "promoter" && table[0] != "log" {
				d.settings = append(d.settings, setting{at, table, "[]"}) // even an empty table enables a plugin
			}
		}
	}
	return d.settings, p.Error()
}

func (d *document) place(n *unstable.Node) migrate.Position {
	return migrate.Position{File: d.name, Line: 1 + bytes.Count(d.text[:n.Raw.Offset], []byte("\n"))}
}

func (d *document) key(n *unstable.Node) (key []string, at migrate.Position) {
	for part := n.Key(); part.Next(); {
		key, at = append(key, string(part.Node().Data)), d.place(part.Node())
	}
	return key, at
}

func (d *document) add(key []string, at migrate.Position, n *unstable.Node) {
	switch n.Kind {
	case unstable.KeyValue:
		inner, at := d.key(n)
		d.add(slices.Concat(key, inner), at, n.Value())
	case unstable.Array, unstable.InlineTable:
		for child := n.Children(); child.Next(); {
			d.add(key, at, child.Node())
		}
	case unstable.String:
		d.settings = append(d.settings, setting{d.place(n), key, string(n.Data)})
	default:
		d.settings = append(d.settings, setting{at, key, string(n.Data)})
	}
}
