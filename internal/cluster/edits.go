package cluster

import (
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/base/abridge"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// Edits describes a command's changes to the configuration, for the events that it causes. The
// leader works them out before it proposes the command, because releases word them differently.
type Edits struct {
	// BySubject has a key for each event: volumes[NAME], groups[NAME], notify[NAME], tick,
	// time_zone, or nodes[NAME].SETTING.
	BySubject map[string]Edit `json:"by_subject,omitzero"`
}

// Edit holds the fields of an event.Event that describe a change.
type Edit struct {
	// Summary is empty if the event's own text is short.
	Summary string        `json:"summary,omitzero"`
	Changes event.Changes `json:"changes,omitzero"`
	More    int           `json:"more,omitzero"`
}

const (
	// maxEditBytes limits the changes in one event, and maxEditsBytes those in one command.
	maxEditBytes  = 4 << 10
	maxEditsBytes = 256 << 10
	// maxChangeTextBytes limits each of the four texts of a change, so that it fits in an event.
	maxChangeTextBytes = 1000
	// maxSummarized is the number of changed parts that a summary names.
	maxSummarized = 2
)

// EditsOf returns the value for cmd.Edits. It is nil if the cluster version has no such key.
func EditsOf(s *State, cmd *Command) *Edits {
	if s.Version < clusterversion.DetailedEvents {
		return nil
	}

	bySubject := map[string][]config.Change{}
	for _, change := range ChangesOf(s, cmd) {
		subject := subjectOf(change.Key)
		bySubject[subject] = append(bySubject[subject], change)
	}
	if len(bySubject) == 0 {
		return nil
	}

	edits := map[string]Edit{}
	room := min(maxEditBytes, maxEditsBytes/len(bySubject))
	for subject, changes := range bySubject {
		kept := firstChanges(changes, room)
		edits[subject] = Edit{
			Summary: summarize(subject, changes),
			Changes: event.NewChanges(kept),
			More:    len(changes) - len(kept),
		}
	}
	return &Edits{BySubject: edits}
}

// ChangesOf returns the changes that a command would make to the configuration, without secrets.
func ChangesOf(s *State, cmd *Command) []config.Change {
	switch {
	case cmd.ApplySpec != nil:
		return config.RedactedDiff(s.Spec(), &cmd.ApplySpec.Spec)
	case cmd.AddVolume != nil:
		return volumeChanges(nil /* old */, &cmd.AddVolume.Spec)
	case cmd.SetVolume != nil:
		return volumeChanges(s.VolumeSpec(cmd.SetVolume.Spec.Name), &cmd.SetVolume.Spec)
	case cmd.RemoveVolume != nil:
		return volumeChanges(s.VolumeSpec(cmd.RemoveVolume.Name), nil /* next */)
	case cmd.VolumeLeft != nil:
		return leavingChanges(s, cmd.VolumeLeft)
	case cmd.SetGroup != nil:
		return groupChanges(s.Spec().Group(cmd.SetGroup.Spec.Name), &cmd.SetGroup.Spec)
	case cmd.RemoveGroup != nil:
		return groupChanges(s.Spec().Group(cmd.RemoveGroup.Name), nil /* next */)
	case cmd.SetNode != nil:
		return nodeChanges(s, cmd.SetNode)
	case cmd.SetExport != nil:
		if spec := s.VolumeSpec(cmd.SetExport.Volume); spec != nil {
			return spec.DiffExport(cmd.SetExport.Path, cmd.SetExport.Export)
		}
	}
	return nil
}

func volumeChanges(old, next *config.VolumeSpec) []config.Change {
	return config.RedactedDiff(&config.Spec{Volumes: listOf(old)}, &config.Spec{Volumes: listOf(next)})
}

func groupChanges(old, next *config.GroupSpec) []config.Change {
	return config.RedactedDiff(&config.Spec{Groups: listOf(old)}, &config.Spec{Groups: listOf(next)})
}

// listOf returns a list of one element, or an empty list for nil.
func listOf[T any](element *T) []T {
	if element == nil {
		return nil
	}
	return []T{*element}
}

func leavingChanges(s *State, left *VolumeLeft) []config.Change {
	index := slices.IndexFunc(s.Volumes, func(v Volume) bool { return v.ID == left.Volume })
	if index < 0 {
		return nil
	}

	next := s.Volumes[index].Spec
	next.Group = ""
	next.Copies = left.Copies
	return volumeChanges(&s.Volumes[index].Spec, &next)
}

func nodeChanges(s *State, set *SetNode) []config.Change {
	node := s.NodeNamed(set.Name)
	if node == nil {
		return nil
	}

	old := config.NodeSpec{Name: node.Name, Zone: node.Zone, SecondPeer: node.SecondPeer, Fence: node.Fence}
	next := old
	if set.Zone != nil {
		next.Zone = *set.Zone
	}
	if set.SecondPeer != nil {
		next.SecondPeer = *set.SecondPeer
	}
	if set.Fence != nil {
		next.Fence = *set.Fence
	}
	return config.RedactedDiff(&config.Spec{Nodes: listOf(&old)}, &config.Spec{Nodes: listOf(&next)})
}

// subjectOf returns the key in Edits for the key of a change.
func subjectOf(key string) string {
	if strings.HasPrefix(key, "nodes[") {
		return key // each setting of a node has its own event
	}
	return firstPart(key)
}

// firstPart returns the first setting or list element in a key, such as exports[/a.b] for
// exports[/a.b].clients.
func firstPart(key string) string {
	setting, _, _ := strings.Cut(key, ".")
	if !strings.Contains(setting, "[") {
		return setting
	}
	if element, _, found := strings.Cut(key, "]."); found {
		return element + "]"
	}
	return key
}

// firstChanges returns as many changes as fit in room bytes, with their long texts abridged.
func firstChanges(changes []config.Change, room int) []config.Change {
	var kept []config.Change
	for _, change := range changes {
		for _, text := range []*string{&change.Key, &change.Old, &change.New, &change.Danger} {
			*text = abridge.Text(*text, maxChangeTextBytes)
		}

		room -= event.NewChanges(listOf(&change)).Size()
		if room < 0 {
			break
		}
		kept = append(kept, change)
	}
	return kept
}

// summarize says in a short sentence which parts of a volume or group have changed. It returns ""
// for other subjects, and for one that was created or deleted.
func summarize(subject string, changes []config.Change) string {
	hasParts := strings.HasPrefix(subject, "volumes[") || strings.HasPrefix(subject, "groups[")
	if !hasParts || changes[0].Key == subject {
		return ""
	}

	// The changes to one part are adjacent, and its addition comes before those of its settings.
	var phrases []string
	previous := ""
	for _, change := range changes {
		key := strings.TrimPrefix(change.Key, subject+".")
		if part := firstPart(key); part != previous {
			phrases = append(phrases, describePart(key, change.Op))
			previous = part
		}
	}

	if len(phrases) > maxSummarized {
		return fmt.Sprintf("%s, along with %d other changes", phrases[0], len(phrases)-1)
	}
	return strings.Join(phrases, ", and ")
}

// elementNouns says what the elements of a volume's lists are called.
var elementNouns = map[string]string{"exports": "export", "backups": "backup job", "mirrors": "the mirror of"}

// describePart says what a change does to the first part of its key.
func describePart(key string, op config.Op) string {
	part := firstPart(key)
	setting, name, isElement := strings.Cut(strings.TrimSuffix(part, "]"), "[")
	noun := elementNouns[setting]
	if !isElement || noun == "" {
		return "the setting " + setting + " was changed"
	}

	element := noun + " " + abridge.Name(name)
	switch {
	case part == key && op == config.OpAdd:
		return element + " was added"
	case part == key && op == config.OpRemove:
		return element + " was removed"
	}
	return element + " was changed"
}
