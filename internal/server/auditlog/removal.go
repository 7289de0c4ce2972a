package auditlog

import (
	"context"
	"time"

	"holdfast/client/api"
	"holdfast/internal/server/feature"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// removalRecords is the number of records among which a removal is sought.
const removalRecords = 1000

// NoteAction records an action that has no log entry, if this node leads the volume.
func NoteAction(node *feature.Node, volume uint32, record schema.AuditRecord) {
	if local, open := feature.ByID[*auditor](node, volume); open {
		local.UnloggedRecords([]schema.AuditRecord{record})
	}
}

// FindRemoval returns the record of the operation that has taken a path away, or nil. existed is
// the last time at which the path is known to have existed, or zero. complete is false if records
// are missing that could change the answer.
func FindRemoval(
	ctx context.Context, node *feature.Node, volume, path string, existed time.Time,
) (removal *api.AuditRecord, complete bool, _ error) {
	// The second search is for a directory that was renamed and then emptied, because the removals
	// of its files fill the first result.
	for _, ops := range []string{"create,link,remove,rename", "rename"} {
		options := api.AuditOptions{Path: path, Op: ops, Since: existed, Limit: removalRecords}
		found, err := searcher{node: node}.searchAll(ctx, volume, options)
		if err != nil {
			return nil, false, err
		}

		removal, complete = lastRemoval(found.Records, path, !existed.IsZero())
		if removal != nil || !found.More {
			return removal, complete, nil
		}
	}
	return nil, false, nil
}

// lastRemoval follows a path through records, oldest first. exists is its state before them. What
// happens to a directory above the path counts only while the path exists.
func lastRemoval(records []api.AuditRecord, path string, exists bool) (removal *api.AuditRecord, complete bool) {
	hash := hashOf(path)
	complete = true
	for i := range records {
		record := &records[i]
		if record.FirstMissing != 0 {
			complete = false
		}
		if record.Result != "ok" {
			continue
		}

		atPath := unquote(record.Path) == path || record.PathHash == hash
		toPath := unquote(record.To) == path || record.ToHash == hash
		above := exportfs.IsBelow(path, unquote(record.Path))
		unlinks := record.Op == schema.AuditRemove || record.Op == schema.AuditRename
		replacesTree := record.Op == schema.AuditAdmin && record.Replaces
		movesBack := removal != nil && record.Inode == removal.Inode && exportfs.IsBelow(path, unquote(record.To))

		switch {
		case atPath && unlinks:
			removal = record
			exists = false
		case atPath || toPath || movesBack:
			removal = nil
			exists = true
		case exists && above && (unlinks || replacesTree):
			removal = record
			exists = false
		}
	}
	return removal, complete
}
