package activity

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"holdfast/client/api"
)

// orders maps each value of api.TopOptions.Sort to the measure that it sorts by.
var orders = map[string]func(*api.Load) float64{
	api.SortOps:     func(l *api.Load) float64 { return l.Ops },
	api.SortBytes:   func(l *api.Load) float64 { return l.ReadBytes + l.WrittenBytes },
	api.SortLatency: func(l *api.Load) float64 { return float64(l.Latency) },
}

// query is a valid api.TopOptions.
type query struct {
	volume  string
	measure func(*api.Load) float64
	limit   int
}

func newQuery(options api.TopOptions) (query, error) {
	measure := orders[cmp.Or(options.Sort, api.SortOps)]
	switch {
	case measure == nil:
		return query{}, api.Errorf(http.StatusBadRequest, "cannot sort by %.40q: use ops, bytes or latency",
			options.Sort)
	case options.Limit > api.MaxTopRows:
		return query{}, api.Errorf(http.StatusBadRequest, "the limit must be at most %d", api.MaxTopRows)
	}

	limit := cmp.Or(options.Limit, api.DefaultTopRows)
	return query{volume: options.Volume, measure: measure, limit: int(limit)}, nil
}

// compare puts the busier load first.
func (q query) compare(a, b *api.Load) int {
	return cmp.Or(cmp.Compare(q.measure(b), q.measure(a)), cmp.Compare(b.Ops, a.Ops))
}

// entry is the load of one client, user, export or file, whose name has not been looked up yet.
type entry struct {
	volume *volumeSample
	key    key
	load   api.Load
}

// insert adds candidate to a sorted list, unless the list is full of busier entries.
func (q query) insert(list []*entry, candidate *entry) []*entry {
	compare := func(a, b *entry) int {
		return cmp.Or(
			q.compare(&a.load, &b.load),
			cmp.Compare(a.volume.name, b.volume.name),
			slices.Compare(a.key[:], b.key[:]),
		)
	}

	if len(list) == q.limit {
		if compare(candidate, list[q.limit-1]) >= 0 {
			return list
		}
		list = list[:q.limit-1]
	}

	i, _ := slices.BinarySearchFunc(list, candidate, compare)
	return slices.Insert(list, i, candidate)
}

// top returns this node's part of the load. Queries run one at a time and share a sample, so that
// their number does not affect the volumes.
func (r *Recorder) top(ctx context.Context, query query) (api.Top, error) {
	select {
	case r.querying <- struct{}{}:
		defer func() { <-r.querying }()
	case <-ctx.Done():
		return api.Top{}, fmt.Errorf("wait for other queries of the load: %w", ctx.Err())
	}

	sample := r.sample.Load()
	if sample == nil || time.Since(sample.takenAt) >= sampleLife {
		sample = r.takeSample()
		r.sample.Store(sample)
	}

	top := api.Top{Window: sample.window}
	var busiest [listCount][]*entry
	for _, volume := range sample.volumes {
		selected := query.volume == "" || query.volume == volume.name
		if !selected {
			continue
		}
		top.Volumes = append(top.Volumes, api.TopRow{Volume: volume.name, Name: volume.name, Load: volume.load})
		for list, entries := range volume.lists {
			for i := range entries {
				busiest[list] = query.insert(busiest[list], &entries[i])
			}
		}
	}

	for _, client := range busiest[clients] {
		top.Clients = append(top.Clients, client.row(client.key.addr().String()))
	}
	for _, user := range busiest[users] {
		name := User(user.key.number()).String()
		top.Users = append(top.Users, user.row(name))
	}
	for _, export := range busiest[exports] {
		// An export that has been removed in the meantime has no path.
		if path := export.volume.names.ExportPath(uint32(export.key.number())); path != "" {
			top.Exports = append(top.Exports, export.row(path))
		}
	}

	// The search outlasts a canceled query, because other queries need its result too.
	sample.findPaths(context.WithoutCancel(ctx), busiest[files])
	for _, file := range busiest[files] {
		inode := file.key.number()
		row := file.row(FileName(inode, file.volume.paths))
		row.Inode = inode
		top.Files = append(top.Files, row)
	}
	return top, nil
}

func (e entry) row(name string) api.TopRow {
	return api.TopRow{Volume: e.volume.name, Name: name, Load: e.load}
}

// combine adds up the parts of several nodes.
func (q query) combine(parts []api.Top) api.Top {
	var top api.Top
	for _, part := range parts {
		top.Window = max(top.Window, part.Window)
		top.Volumes = append(top.Volumes, part.Volumes...)
		top.Clients = append(top.Clients, part.Clients...)
		top.Users = append(top.Users, part.Users...)
		top.Exports = append(top.Exports, part.Exports...)
		top.Files = append(top.Files, part.Files...)
	}

	top.Volumes = q.merge(top.Volumes)
	for _, rows := range []*[]api.TopRow{&top.Clients, &top.Users, &top.Exports, &top.Files} {
		merged := q.merge(*rows)
		*rows = merged[:min(len(merged), q.limit)]
	}
	return top
}

// merge sorts rows and adds up duplicates, which two nodes report shortly after a volume has moved.
func (q query) merge(rows []api.TopRow) []api.TopRow {
	merged := []api.TopRow{}
	places := map[api.TopRow]int{}
	for _, row := range rows {
		// A file is identified by its inode, because only one of the nodes may have found its path.
		id := api.TopRow{Volume: row.Volume, Inode: row.Inode}
		if row.Inode == 0 {
			id.Name = row.Name
		}

		i, seen := places[id]
		if !seen {
			places[id] = len(merged)
			merged = append(merged, row)
			continue
		}

		sum := &merged[i]
		lacksPath := row.Inode != 0 && sum.Name == FileName(row.Inode, nil /* paths */)
		if lacksPath {
			sum.Name = row.Name
		}

		weightedLatency := float64(sum.Latency)*sum.Ops + float64(row.Latency)*row.Ops
		sum.Latency = time.Duration(weightedLatency / (sum.Ops + row.Ops))
		sum.MaxLatency = max(sum.MaxLatency, row.MaxLatency)
		sum.Ops += row.Ops
		sum.Limited += row.Limited
		sum.ReadBytes += row.ReadBytes
		sum.WrittenBytes += row.WrittenBytes
	}

	slices.SortFunc(merged, func(a, b api.TopRow) int {
		return cmp.Or(q.compare(&a.Load, &b.Load), cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.Name, b.Name))
	})
	return merged
}
