// Package migrate turns the configuration of another NFS server, or of another cluster manager,
// into a file for "holdfast apply".
//
// A Source reads one kind of file and says in the words of Holdfast what it finds: a Setup. Words
// that change nothing here are left out, each with its reason. What would be different here, or was
// not understood, is a Remark that asks for a decision; an entry that cannot stay as it is, is held
// back. Setup.File writes all of it, each entry with the line that it is from.
package migrate

import (
	"cmp"
	"fmt"
	"slices"

	"holdfast/internal/nfs/export"
)

// Source reads files of one kind.
type Source interface {
	// Knows reports whether the name of a file tells that it is of this kind.
	Knows(name string) bool
	// Read returns what a file says. open reads the files that it includes.
	Read(name string, text []byte, open Open) *Setup
}

// Open returns the text of a file.
type Open func(name string) ([]byte, error)

// Place is a line of a file.
type Place struct {
	File string
	Line int // from 1
}

// String returns p as file:line.
func (p Place) String() string { return fmt.Sprintf("%s:%d", p.File, p.Line) }

// Setup is what files of another server say.
type Setup struct {
	Exports []Export
	Groups  []Group
	Nodes   []Node
	// Remarks are about the server as a whole, or about lines that belong to no export.
	Remarks []Remark
	LeftOut []Word
	// OwnServer has Check put Holdfast's server in the place of the kernel's, in groups.
	OwnServer bool
	// Outage says how to stop the other cluster manager, if what it runs cannot go on without it.
	Outage string
}

// Export is a folder that clients mount.
type Export struct {
	Place   Place
	Path    string
	Clients []Client
	Remarks []Remark
	LeftOut []Word
	// Held says that the export is written as a comment. So is one whose clients all are.
	Held bool
	// Open says that clients of an export around it got into it, too, whatever its own list says.
	Open bool
}

// Client is an entry of an export's client list.
type Client struct {
	Place Place
	// Match is as export.ParseMatch takes it, unless the entry is held back.
	Match   string
	Options export.Options
	Remarks []Remark
	LeftOut []Word
	// Held says that the entry is written as a comment, for a person to decide.
	Held bool
}

// Remark is something that a person should know about a line.
type Remark struct {
	Place Place
	Text  string
	// Asks says that the person has to decide or to do something, as it is not as it was.
	Asks bool
}

// Word is one of the source's that changes nothing here.
type Word struct{ Name, Why string }

// Ask adds a remark that asks for a decision.
func (s *Setup) Ask(at Place, format string, args ...any) {
	s.Remarks = append(s.Remarks, Remark{at, fmt.Sprintf(format, args...), true})
}

// Ask adds a remark that asks for a decision, unless it is there.
func (e *Export) Ask(format string, args ...any) { e.remark(true, fmt.Sprintf(format, args...)) }

// Tell adds a remark that only tells, unless it is there.
func (e *Export) Tell(format string, args ...any) { e.remark(false, fmt.Sprintf(format, args...)) }

func (e *Export) remark(asks bool, text string) {
	if !slices.ContainsFunc(e.Remarks, func(r Remark) bool { return r.Text == text }) {
		e.Remarks = append(e.Remarks, Remark{e.Place, text, asks})
	}
}

// Leave adds a word that is left out, unless it is there.
func (e *Export) Leave(name, why string) {
	if w := (Word{name, why}); !slices.Contains(e.LeftOut, w) {
		e.LeftOut = append(e.LeftOut, w)
	}
}

// Ask adds a remark that asks for a decision.
func (c *Client) Ask(format string, args ...any) {
	c.Remarks = append(c.Remarks, Remark{c.Place, fmt.Sprintf(format, args...), true})
}

// Hold adds such a remark, and holds the entry back.
func (c *Client) Hold(format string, args ...any) {
	c.Ask(format, args...)
	c.Held = true
}

// Leave adds a word that is left out, unless it is there.
func (c *Client) Leave(name, why string) {
	if w := (Word{name, why}); !slices.Contains(c.LeftOut, w) {
		c.LeftOut = append(c.LeftOut, w)
	}
}

// NoKerberos is what clients have to do that may use Kerberos with another server, and AUTH_SYS,
// too.
const NoKerberos = "there is no Kerberos here: clients that mount with sec=krb5 have to mount with sec=sys"

// Add adds what other files say. The clients of a path that has several entries are put together.
func (s *Setup) Add(other *Setup) {
	s.Remarks = append(s.Remarks, other.Remarks...)
	s.LeftOut = append(s.LeftOut, other.LeftOut...)
	s.Outage = cmp.Or(s.Outage, other.Outage)
	s.Groups, s.Nodes = append(s.Groups, other.Groups...), append(s.Nodes, other.Nodes...)
	for _, e := range other.Exports {
		at := slices.IndexFunc(s.Exports, func(o Export) bool { return o.Path == e.Path })
		if at < 0 {
			s.Exports = append(s.Exports, e)
			continue
		}
		o := &s.Exports[at]
		o.Clients = append(o.Clients, e.Clients...)
		o.Remarks = append(o.Remarks, e.Remarks...)
		o.LeftOut = append(o.LeftOut, e.LeftOut...)
		o.Held = o.Held || e.Held
	}
}
