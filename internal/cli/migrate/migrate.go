// Package migrate converts the configuration of another NFS server or cluster manager into a file
// for "holdfast apply".
//
// A Source reads one file format and translates it into a Setup. Settings that have no effect in
// Holdfast are omitted, each with a reason. Anything that would behave differently or is not
// recognized produces a Remark that asks for a decision, and an entry that cannot be used as it is
// gets held back (commented out). Setup.File writes the result and annotates each entry with its
// source line.
package migrate

import (
	"cmp"
	"fmt"
	"slices"

	"holdfast/internal/nfs/export"
)

// Source reads one file format.
type Source interface {
	// Recognizes reports whether the file name indicates this format.
	Recognizes(name string) bool
	// Read parses a file. It calls open to read included files.
	Read(name string, text []byte, open Open) *Setup
}

// Open returns the contents of a file.
type Open func(name string) ([]byte, error)

// Position identifies a line in a file.
type Position struct {
	File string
	Line int // starts at 1
}

// String returns p as file:line.
func (p Position) String() string { return fmt.Sprintf("%s:%d", p.File, p.Line) }

// Setup is the configuration imported from another server's files.
type Setup struct {
	Exports []Export
	Groups  []Group
	Nodes   []Node
	// Remarks concern the server as a whole, or lines that belong to no export.
	Remarks []Remark
	Omitted []Omission
	// OwnServer makes Check rewrite groups that run the kernel NFS server to use Holdfast's server
	// instead.
	OwnServer bool
	// StopInstructions explains how to stop the other cluster manager. It is set only if stopping
	// that manager also stops its resources.
	StopInstructions string
}

// Export is a directory that clients mount.
type Export struct {
	Position Position
	Path     string
	Clients  []Client
	Remarks  []Remark
	Omitted  []Omission
	// Held means that the export is commented out. An export is also commented out if all of its
	// clients are held.
	Held bool
	// AdmitsOuterClients means that the old server also admitted the clients of any enclosing
	// export, regardless of this export's own client list.
	AdmitsOuterClients bool
}

// Client is an entry in an export's client list.
type Client struct {
	Position Position
	// Match is valid input for export.ParseMatch, unless Held is set.
	Match   string
	Options export.Options
	Remarks []Remark
	Omitted []Omission
	// Held means that the entry is commented out until an administrator decides.
	Held bool
}

// Remark is a note to the administrator about a source line.
type Remark struct {
	Position Position
	Text     string
	// NeedsDecision means that the behavior changes, so the administrator must decide or act.
	NeedsDecision bool
}

// Omission is a source setting that has no effect in Holdfast, with the reason.
type Omission struct{ Name, Why string }

// Ask adds a remark that asks for a decision.
func (s *Setup) Ask(at Position, format string, args ...any) {
	s.Remarks = append(s.Remarks, Remark{at, fmt.Sprintf(format, args...), true})
}

// Ask adds a remark that asks for a decision, unless it is a duplicate.
func (e *Export) Ask(format string, args ...any) { e.remark(true, fmt.Sprintf(format, args...)) }

// Note adds an informational remark, unless it is a duplicate.
func (e *Export) Note(format string, args ...any) { e.remark(false, fmt.Sprintf(format, args...)) }

func (e *Export) remark(asks bool, text string) {
	if !slices.ContainsFunc(e.Remarks, func(r Remark) bool { return r.Text == text }) {
		e.Remarks = append(e.Remarks, Remark{e.Position, text, asks})
	}
}

// Omit records an omitted setting, unless it is a duplicate.
func (e *Export) Omit(name, why string) {
	if w := (Omission{name, why}); !slices.Contains(e.Omitted, w) {
		e.Omitted = append(e.Omitted, w)
	}
}

// Ask adds a remark that asks for a decision.
func (c *Client) Ask(format string, args ...any) {
	c.Remarks = append(c.Remarks, Remark{c.Position, fmt.Sprintf(format, args...), true})
}

// Hold adds a remark that asks for a decision, and sets Held so that the entry is commented out.
func (c *Client) Hold(format string, args ...any) {
	c.Ask(format, args...)
	c.Held = true
}

// Omit records an omitted setting, unless it is a duplicate.
func (c *Client) Omit(name, why string) {
	if w := (Omission{name, why}); !slices.Contains(c.Omitted, w) {
		c.Omitted = append(c.Omitted, w)
	}
}

// NoKerberos is the remark for clients that the old server allowed to use both Kerberos and
// AUTH_SYS.
const NoKerberos = "Kerberos is not supported; clients that mount with sec=krb5 must use sec=sys instead"

// Add merges other into s. Exports with the same path are combined into one client list.
func (s *Setup) Add(other *Setup) {
	s.Remarks = append(s.Remarks, other.Remarks...)
	s.Omitted = append(s.Omitted, other.Omitted...)
	s.StopInstructions = cmp.Or(s.StopInstructions, other.StopInstructions)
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
		o.Omitted = append(o.Omitted, e.Omitted...)
		o.Held = o.Held || e.Held
	}
}
