package volume

import (
	"cmp"
	"slices"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// Scope is the set of export IDs, at most two, that a call refers to. Unused slots are 0.
type Scope [2]uint32

// Add adds an export. It returns false if there is no free slot.
func (s *Scope) Add(export uint32) bool {
	for i, have := range s {
		if have == 0 || have == export {
			s[i] = export
			return true
		}
	}
	return false
}

// Scoped is a Program that can determine which exports a call uses. The log entry then needs to
// carry the rules for those exports only.
type Scoped interface {
	// Scope returns the only exports whose rules can affect the outcome. It returns false if that
	// depends on the volume's state, as when a path leads into a nested export. Like Mutates, it
	// sees only the request.
	Scope(req *Request) (Scope, bool)
}

// SelectRules selects the rules for the exports in s from a client's full list of rules, which must
// be sorted by export. The result is also sorted and may alias the argument.
func (s Scope) SelectRules(all []exportfs.Rule) []exportfs.Rule {
	// An unused slot is 0, for which there is no rule.
	lower := ruleSlice(all, min(s[0], s[1]))
	higher := ruleSlice(all, max(s[0], s[1]))

	switch {
	case lower == nil:
		return higher
	case higher == nil:
		return lower
	default:
		return append(lower, higher...)
	}
}

// ruleSlice returns the part of sorted that is the rule for an export, or nil. It has no spare
// capacity, so appending to it does not change sorted.
func ruleSlice(sorted []exportfs.Rule, export uint32) []exportfs.Rule {
	i, ok := slices.BinarySearchFunc(sorted, export, func(rule exportfs.Rule, export uint32) int {
		return cmp.Compare(rule.Export, export)
	})
	if !ok {
		return nil
	}
	return sorted[i : i+1 : i+1]
}

// Target is the file that a call claims to work on, for statistics. For an operation on a name, it
// is the directory. It is the zero value if the call has no file handle.
type Target struct {
	Export uint32
	Ino    schema.Ino
	// Writes is the amount of file data that the call carries. Reads is the amount that it asks
	// for, and is set only by protocols that can read in a logged call.
	Reads, Writes uint32
}

// TargetOf returns the Target of a file handle, without verifying the seal.
func TargetOf(handle []byte) Target {
	ino, ok := schema.HandleInode(handle)
	if !ok {
		return Target{}
	}
	export, _ := schema.HandleExport(handle)
	return Target{Export: export, Ino: ino}
}

// Targeted is a Program that can tell the Target of a call. Like Mutates, it sees only the request.
type Targeted interface {
	Target(req *Request) Target
}

// Addressed is a Program whose calls have file handles.
type Addressed interface {
	// EachHandle calls fn for each handle, in order. Its argument is a part of req.Call.Args.
	EachHandle(req *Request, fn func(handle []byte))
}
