// Package importer converts the configuration of another NFS server or cluster manager into a file
// for "holdfast config apply" or "holdfast switch".
//
// A Source reads one file format and translates it into a Setup. Settings that have no effect in
// Holdfast are omitted, each with a reason. Anything that would behave differently or is not
// recognized produces a Remark that asks for a decision (see Token), and an entry that cannot be
// used as it is gets held back (commented out). Setup.Check combines what the sources have read
// into volumes and groups. Setup.File writes the result and annotates each entry with its source
// line.
package importer

import (
	"cmp"
	"fmt"
	"slices"

	"holdfast/internal/wire/exportfs"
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

// isSet reports whether p identifies a line. The zero Position stands for something that is absent.
func (p Position) isSet() bool { return p != Position{} }

// Setup is the configuration imported from another server's files.
type Setup struct {
	Exports []Export
	Groups  []Group
	Nodes   []Node
	// Remarks concern the server as a whole, or lines that belong to no export.
	Remarks []Remark
	Omitted []Omission
	// Membership is the part of a cluster manager's configuration that applies to all groups.
	Membership *Membership
	// kernel holds the settings of the kernel's server, if they were found.
	kernel *kernelSettings
	// Manager is the cluster manager that the groups come from.
	Manager Manager
	// OwnServer makes Holdfast's server take over the old server's files in place. In groups, it
	// replaces the old server.
	OwnServer bool
	// CopyFrom is config.VolumeSpec.CopyFrom for the volume.
	CopyFrom string

	files   []string // the sources, in the order in which they were added
	tokens  Tokens
	volumes []importedVolume // set by Check
}

// Manager describes a cluster manager. Stop and Detach are instructions, in complete sentences.
type Manager struct {
	// Stop stops the manager and its resources.
	Stop string
	// Detach stops the manager and leaves its resources running. It is empty if that is impossible.
	Detach string
	// Timing names a separate file that has the manager's timeouts, if there is one.
	Timing string
}

// Export is a directory that clients mount.
type Export struct {
	Position Position
	Path     string
	// Dir is the local directory that holds the files. It is empty if they are stored elsewhere.
	Dir string
	// Origin is a path that names the old storage and the directory in it, if that may differ from
	// Path.
	Origin string
	// NFS4Root means that NFSv4 clients mount the export as /.
	NFS4Root bool
	// Refer is the location of a referral, as PATH@HOST.
	Refer string
	// Async means that some clients have the option async.
	Async bool
	// CrossMount means that the old server also exported the file systems that are mounted below
	// Dir.
	CrossMount bool
	Clients    []Client
	Remarks    []Remark
	Omitted    []Omission
	// Held means that the export is commented out. An export is also commented out if all of its
	// clients are held.
	Held bool
	// AdmitsOuterClients means that the old server also admitted the clients of any enclosing
	// export, regardless of this export's own client list.
	AdmitsOuterClients bool
	// NeedsOuterAccess means that it admitted only NFSv4 clients that enclosing exports admit too.
	NeedsOuterAccess bool
}

// Client is an entry in an export's client list.
type Client struct {
	// fromKernel means that the entry is from the kernel's server, where it had this fsid=.
	fromKernel bool
	fsid       string

	Position Position
	// Match is valid input for exportfs.ParseMatch, unless Held is set.
	Match   string
	Options exportfs.Options
	Remarks []Remark
	Omitted []Omission
	// Held means that the entry is commented out until an administrator decides.
	Held bool
	// Unrecognized means that it is held because a setting has an unknown value.
	Unrecognized bool
	// Denies means that the held entry grants nothing, which no options can express.
	Denies bool

	flavor string // from a match such as gss/krb5
	// hasReferral means that the entry has the option refer=.
	hasReferral bool
}

// Remark is a note to the administrator about a source line.
type Remark struct {
	Position Position
	Text     string
	// NeedsDecision means that the behavior changes, so the administrator must decide or act.
	NeedsDecision bool
}

// newQuestion returns a remark that asks for a decision.
func newQuestion(position Position, text string) Remark {
	return Remark{Position: position, Text: text, NeedsDecision: true}
}

// newNote returns an informational remark.
func newNote(position Position, text string) Remark {
	return Remark{Position: position, Text: text}
}

// Omission is a source setting that has no effect in Holdfast, with the reason.
type Omission struct{ Name, Why string }

// Ask adds a remark that asks for a decision.
func (s *Setup) Ask(at Position, format string, args ...any) {
	s.Remarks = append(s.Remarks, newQuestion(at, fmt.Sprintf(format, args...)))
}

// Ask adds a remark that asks for a decision, unless it is a duplicate.
func (e *Export) Ask(format string, args ...any) {
	e.addRemark(newQuestion(e.Position, fmt.Sprintf(format, args...)))
}

// Note adds an informational remark, unless it is a duplicate.
func (e *Export) Note(format string, args ...any) {
	e.addRemark(newNote(e.Position, fmt.Sprintf(format, args...)))
}

// addRemark adds a remark, unless the export has one with the same text.
func (e *Export) addRemark(remark Remark) {
	if !slices.ContainsFunc(e.Remarks, func(r Remark) bool { return r.Text == remark.Text }) {
		e.Remarks = append(e.Remarks, remark)
	}
}

// Omit records an omitted setting, unless it is a duplicate.
func (e *Export) Omit(name, why string) {
	omission := Omission{Name: name, Why: why}
	if !slices.Contains(e.Omitted, omission) {
		e.Omitted = append(e.Omitted, omission)
	}
}

// Ask adds a remark that asks for a decision.
func (c *Client) Ask(format string, args ...any) {
	c.Remarks = append(c.Remarks, newQuestion(c.Position, fmt.Sprintf(format, args...)))
}

// Hold adds a remark that asks for a decision, and sets Held so that the entry is commented out.
func (c *Client) Hold(format string, args ...any) {
	c.Ask(format, args...)
	c.Held = true
}

// Omit records an omitted setting, unless it is a duplicate.
func (c *Client) Omit(name, why string) {
	omission := Omission{Name: name, Why: why}
	if !slices.Contains(c.Omitted, omission) {
		c.Omitted = append(c.Omitted, omission)
	}
}

// Note adds an informational remark.
func (s *Setup) Note(at Position, format string, args ...any) {
	s.Remarks = append(s.Remarks, newNote(at, fmt.Sprintf(format, args...)))
}

// Add merges what was read from the named file into s. If several files describe the cluster
// manager, its membership or the kernel's server, the first file wins.
func (s *Setup) Add(file string, other *Setup) {
	s.files = append(s.files, file)
	s.tokens = append(s.tokens, other.tokens...)
	s.Remarks = append(s.Remarks, other.Remarks...)
	s.Omitted = append(s.Omitted, other.Omitted...)

	s.Manager = cmp.Or(s.Manager, other.Manager)
	s.kernel = cmp.Or(s.kernel, other.kernel)
	s.Exports = append(s.Exports, other.Exports...)
	s.Groups = append(s.Groups, other.Groups...)
	for _, n := range other.Nodes {
		s.addNode(n)
	}

	if m := other.Membership; m != nil && s.Membership != nil {
		s.Ask(m.Position, "%s also defines the cluster's nodes; import only one of the two files",
			s.Membership.Position.File)
	}
	s.Membership = cmp.Or(s.Membership, other.Membership)
}

// mergeExports combines exports with the same path into one client list.
func mergeExports(all []Export) []Export {
	var merged []Export
	for _, export := range all {
		index := slices.IndexFunc(merged, func(o Export) bool { return o.Path == export.Path })
		if index < 0 {
			merged = append(merged, export)
			continue
		}

		first := &merged[index]
		first.Clients = slices.Concat(first.Clients, export.Clients)
		first.Remarks = slices.Concat(first.Remarks, export.Remarks)
		first.Omitted = slices.Concat(first.Omitted, export.Omitted)
		first.Held = first.Held || export.Held
		first.NFS4Root = first.NFS4Root || export.NFS4Root
		first.Async = first.Async || export.Async
		first.CrossMount = first.CrossMount || export.CrossMount

		if first.Refer != export.Refer {
			first.Ask("%v exports this path with a different refer=, which was not imported. "+
				"A referral applies to all clients; decide where this path leads", export.Position)
		}
		if first.Dir != export.Dir {
			first.Ask("%v exports another directory under the same path", export.Position)
			first.Held = true
		}
	}
	return merged
}

// HoldUnrecognized is like Hold for a setting with an unknown value.
func (c *Client) HoldUnrecognized(setting string) {
	c.Unrecognized = true
	c.Hold("%s was not recognized", setting)
}
