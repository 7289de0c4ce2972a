package workflow

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// maxEditTries limits how often an edit starts again because another change came first. Each of
// those has succeeded, so the limit is reached only if changes never pause.
const maxEditTries = 50

// Edit changes single settings. It applies them to the current configuration of the smallest object
// that has them all, and passes that to the operation which replaces such an object, so the checks
// are the same.
func (w Volumes) Edit(ctx context.Context, request api.EditRequest) (api.Change, error) {
	object, err := editedObject(request.Edits)
	if err != nil {
		return api.Change{}, err
	}

	for try := 1; ; try++ {
		state, err := w.Cluster.State(ctx)
		if err != nil {
			return api.Change{}, err
		}

		if len(request.Edits) == 0 {
			return api.Change{Revision: state.Revision}, nil
		}

		change, err := w.editAt(ctx, state, object, &request)
		if !errors.Is(err, cause.Outdated) || try == maxEditTries {
			return change, err
		}

		// Unless the configuration has changed meanwhile, it is the request that is outdated.
		if current, stateErr := w.Cluster.State(ctx); stateErr != nil || current.Revision == state.Revision {
			return change, err
		}
	}
}

// editedObject returns the key of the export, volume, node or failover group that has the settings
// of all edits. It is empty for the settings of the cluster itself.
func editedObject(edits []api.Edit) ([]string, error) {
	var object []string
	for i, edit := range edits {
		own, err := objectOf(edit.Key)
		switch {
		case err != nil:
			return nil, err
		case i == 0 || slices.Equal(own, object):
			object = own
		case len(own) >= 2 && len(object) >= 2 && slices.Equal(own[:2], object[:2]):
			object = own[:2] // different parts of one volume
		default:
			return nil, invalid("the edits belong to different volumes, nodes or groups: send a request for each")
		}
	}
	return object, nil
}

// objectOf is editedObject for one key.
func objectOf(key []string) ([]string, error) {
	switch {
	case len(key) == 0:
		return nil, invalid("an edit needs a key")
	case !slices.Contains([]string{"volumes", "nodes", "groups"}, key[0]):
		return nil, nil
	case len(key) < 3:
		return nil, invalid("an edit cannot add, replace or remove a whole item of %s: name one of its settings",
			key[0])
	case key[0] == "volumes" && key[2] == "exports" && len(key) > 4:
		return key[:4], nil
	}
	return key[:2], nil
}

// editAt is one attempt of Edit, for the given state.
func (w Volumes) editAt(
	ctx context.Context, state *cluster.State, object []string, request *api.EditRequest,
) (api.Change, error) {
	if len(object) == 0 {
		return w.editCluster(ctx, state, request)
	}

	switch object[0] {
	case "nodes":
		return w.editNode(ctx, state, object[1], request)
	case "groups":
		return w.editGroup(ctx, state, object[1], request)
	default:
		return w.editVolume(ctx, state, object, request)
	}
}

func (w Volumes) editCluster(ctx context.Context, state *cluster.State, request *api.EditRequest) (api.Change, error) {
	// The large lists are not edited here, so they need not be encoded.
	whole := state.Spec()
	own := *whole
	own.Volumes = nil
	next, err := edited(&own, 0 /* depth */, request.Edits)
	if err != nil {
		return api.Change{}, err
	}
	next.Volumes = whole.Clone().Volumes

	// Removing a channel counts as harmful, but the caller has asked for exactly that.
	return w.Apply(ctx, api.ApplyRequest{Base: state.Revision, Spec: next, Confirm: true, DryRun: request.DryRun})
}

// editVolume edits the volume or the export with the key object.
func (w Volumes) editVolume(
	ctx context.Context, state *cluster.State, object []string, request *api.EditRequest,
) (api.Change, error) {
	name := object[1]
	spec := state.VolumeSpec(name)
	if spec == nil {
		names := namesOf(state.Volumes, func(v cluster.Volume) string { return v.Spec.Name })
		return api.Change{}, api.NotFound("volume", name, names)
	}

	if isVolume := len(object) == 2; isVolume {
		next, err := edited(spec, len(object), request.Edits)
		if err != nil {
			return api.Change{}, err
		}
		return w.Update(ctx, name, api.VolumeRequest{
			Spec:     next,
			Base:     state.Revision,
			Force:    request.Force,
			TakeOver: request.TakeOver,
			Confirm:  request.Confirm,
			DryRun:   request.DryRun,
		})
	}

	path := object[3]
	export := spec.Export(path)
	if export == nil {
		return api.Change{}, api.NotFound("export", path, spec.ExportPaths())
	}
	next, err := edited(export, len(object), request.Edits)
	if err != nil {
		return api.Change{}, err
	}
	if next.Path != path {
		return api.Change{}, invalid("the path of an export cannot be changed: add another export instead")
	}
	return w.UpdateExport(ctx, name, api.ExportRequest{Export: next, Base: state.Revision, DryRun: request.DryRun})
}

func (w Volumes) editGroup(
	ctx context.Context, state *cluster.State, name string, request *api.EditRequest,
) (api.Change, error) {
	spec := state.Spec().Group(name)
	if spec == nil {
		return api.Change{}, api.NotFound("failover group", name,
			namesOf(state.Spec().Groups, func(g config.GroupSpec) string { return g.Name }))
	}

	next, err := edited(spec, 2 /* depth */, request.Edits)
	if err != nil {
		return api.Change{}, err
	}
	update := api.GroupRequest{Spec: next, Base: state.Revision, DryRun: request.DryRun}
	return Groups{Env: w.Env}.Update(ctx, name, update)
}

func (w Volumes) editNode(
	ctx context.Context, state *cluster.State, name string, request *api.EditRequest,
) (api.Change, error) {
	node := state.NodeNamed(name)
	if node == nil {
		return api.Change{}, api.NotFound("node", name,
			namesOf(state.Nodes, func(n cluster.Node) string { return n.Name }))
	}

	old := config.NodeSpec{Name: name, Zone: node.Zone, SecondPeer: node.SecondPeer, Fence: node.Fence}
	next, err := edited(&old, 2 /* depth */, request.Edits)
	if err != nil {
		return api.Change{}, err
	}
	if next.Name != name {
		return api.Change{}, invalid("node %s cannot be renamed", name)
	}
	alone := &config.Spec{Nodes: []config.NodeSpec{next}}
	if err := alone.Validate(); err != nil {
		return api.Change{}, invalid("%v", err)
	}

	// The command has no base revision, so it must carry only what changes.
	set := &cluster.SetNode{Name: name}
	if next.Zone != old.Zone {
		set.Zone = &next.Zone
	}
	if next.SecondPeer != old.SecondPeer {
		set.SecondPeer = &next.SecondPeer
	}
	if !next.Fence.Equal(old.Fence) {
		set.Fence = &next.Fence
	}

	cmd := cluster.Command{SetNode: set}
	change, err := w.dryRun(ctx, 0 /* any revision */, cmd)
	if err != nil {
		return change, err
	}
	change.Findings = w.inspect(ctx, state.Spec(), alone)
	if err := refuseProblems(change.Findings); err != nil && !request.Force {
		return change, err
	}
	if request.DryRun {
		return change, nil
	}
	if len(change.Changes) == 0 {
		nodesIn := func(state *cluster.State) []config.NodeSpec { return state.Spec().Nodes }
		return change, confirmUnchanged(ctx, w.Env, state, nodesIn)
	}

	done, err := w.do(ctx, cmd)
	change.Revision = done.Revision
	return change, err
}

// edited returns a copy of some settings with the edits applied. The first depth parts of each key
// name the settings themselves.
func edited[T any](settings *T, depth int, edits []api.Edit) (next T, err error) {
	text, err := json.Marshal(settings)
	if err != nil {
		return next, err
	}
	var tree any
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber() // a float would round the settings that are not edited
	if err := decoder.Decode(&tree); err != nil {
		return next, err
	}

	for i := range edits {
		if tree, err = replaced(tree, edits[i].Key[depth:], &edits[i]); err != nil {
			return next, err
		}
	}

	if text, err = json.Marshal(tree); err != nil {
		return next, err
	}
	err = apiserver.Unmarshal(text, &next)
	return next, err
}

// itemKeys are the keys by which an edit names the items of lists.
var itemKeys = []string{"name", "path", "export", "match"}

// itemLists are the lists of such items that JSON omits while they are empty.
var itemLists = []string{"notify", "exports", "backups", "mirrors", "client_limits"}

// replaced returns a decoded JSON value after an edit of what the rest of its key leads to. nil
// stands for an absent value.
func replaced(value any, rest []string, edit *api.Edit) (any, error) {
	if len(rest) == 0 {
		return edit.Value, checkUnchanged(value, edit)
	}

	if value == nil {
		value = map[string]any{}
		if parent := edit.Key[len(edit.Key)-len(rest)-1]; slices.Contains(itemLists, parent) {
			value = []any{}
		}
	}

	switch value := value.(type) {
	case map[string]any:
		inner, err := replaced(value[rest[0]], rest[1:], edit)
		value[rest[0]] = inner
		if inner == nil {
			delete(value, rest[0])
		}
		return value, err
	case []any:
		return replacedItem(value, rest, edit)
	}
	return nil, invalid("the setting %.200q does not exist", strings.Join(edit.Key, "."))
}

// replacedItem is replaced for a list, in which rest[0] names an item.
func replacedItem(items []any, rest []string, edit *api.Edit) (any, error) {
	position := slices.IndexFunc(items, func(item any) bool {
		keys, _ := item.(map[string]any)
		return slices.ContainsFunc(itemKeys, func(key string) bool { return keys[key] == rest[0] })
	})
	if position < 0 && len(rest) > 1 {
		return nil, api.Errorf(http.StatusNotFound, "the configuration has no %.200q", rest[0])
	}
	if position < 0 {
		position = len(items)
		items = append(items, nil)
	}

	item, err := replaced(items[position], rest[1:], edit)
	items[position] = item
	if item == nil {
		items = slices.Delete(items, position, position+1)
	}
	return items, err
}

// checkUnchanged returns an error unless a setting has the value that the edit's author has seen.
func checkUnchanged(current any, edit *api.Edit) error {
	// The request's numbers are floats. Values that came from JSON survive the round trip.
	var rounded any
	text, _ := json.Marshal(current)
	_ = json.Unmarshal(text, &rounded)

	conditional := edit.New || edit.Was != nil
	if !conditional || reflect.DeepEqual(rounded, edit.Was) {
		return nil
	}
	refusal := api.Errorf(http.StatusPreconditionFailed, "%.200q has changed since it was read: read it again",
		strings.Join(edit.Key, "."))
	return api.Blame(refusal, "another user has changed this meanwhile", edit.Key...)
}
