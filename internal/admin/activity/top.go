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

func newQuery(o api.TopOptions) (query, error) {
	measure := orders[cmp.Or(o.Sort, api.SortOps)]
	switch {
	case measure == nil:
		return query{}, api.Errorf(http.StatusBadRequest, "cannot sort by %.40q: use ops, bytes or latency", o.Sort)
	case o.Limit > api.MaxTopRows:
		return query{}, api.Errorf(http.StatusBadRequest, "the limit must be at most %d", api.MaxTopRows)
	}
	return query{o.Volume, measure, int(cmp.Or(o.Limit, api.DefaultTopRows))}, nil
}

// compare puts the busier load first.
func (q query) compare(a, b *api.Load) int {
	return cmp.Or(cmp.Compare(q.measure(b), q.measure(a)), cmp.Compare(b.Ops, a.Ops))
}

// entry is a row without a name.
type entry struct {
	volume *volumeSample
	key    key
	load   api.Load
}

// insert adds e to a sorted list, unless the list is full of busier entries.
func (q query) insert(list []*entry, e *entry) []*entry {
	compare := func(a, b *entry) int {
		return cmp.Or(q.compare(&a.load, &b.load), cmp.Compare(a.volume.name, b.volume.name), slices.Compare(a.key[:], b.key[:]))
	}
	if len(list) == q.limit {
		if compare(e, list[q.limit-1]) >= 0 {
			return list
		}
		list = list[:q.limit-1]
	}
	i, _ := slices.BinarySearchFunc(list, e, compare)
	return slices.Insert(list, i, e)
}

// top returns this node's part of the load. Queries run one at a time and share a sample, so that
// their number does not affect the volumes.
func (r *Recorder) top(ctx context.Context, q query) (api.Top, error) {
	select {
	case r.querying <- struct{}{}:
		defer func() { <-r.querying }()
	case <-ctx.Done():
		return api.Top{}, fmt.Errorf("wait for other queries of the load: %w", ctx.Err())
	}
	s := r.sample.Load()
	if s == nil || time.Since(s.taken) >= sampleLife {
		s = r.takeSample()
		r.sample.Store(s)
	}
	top := api.Top{Window: s.window}
	var best [lists][]*entry
	for _, v := range s.volumes {
		if q.volume != "" && q.volume != v.name {
			continue
		}
		top.Volumes = append(top.Volumes, api.TopRow{Volume: v.name, Name: v.name, Load: v.load})
		for list, entries := range v.lists {
			for i := range entries {
				best[list] = q.insert(best[list], &entries[i])
			}
		}
	}
	for _, e := range best[clients] {
		top.Clients = append(top.Clients, e.row(e.key.addr().String()))
	}
	for _, e := range best[users] {
		top.Users = append(top.Users, e.row(User(e.key[1]).String()))
	}
	for _, e := range best[exports] {
		if path := e.volume.names.ExportPath(uint32(e.key[1])); path != "" {
			top.Exports = append(top.Exports, e.row(path))
		}
	}
	s.findPaths(context.WithoutCancel(ctx), best[files]) // other queries need the result too
	for _, e := range best[files] {
		row := e.row(FileName(e.key[1], e.volume.paths))
		row.Inode = e.key[1]
		top.Files = append(top.Files, row)
	}
	return top, nil
}

func (e entry) row(name string) api.TopRow {
	return api.TopRow{Volume: e.volume.name, Name: name, Load: e.load}
}

// combine adds up the parts of several nodes.
func (q query) combine(parts []api.Top) (top api.Top) {
	for _, p := range parts {
		top.Window = max(top.Window, p.Window)
		top.Volumes = append(top.Volumes, p.Volumes...)
		top.Clients = append(top.Clients, p.Clients...)
		top.Users = append(top.Users, p.Users...)
		top.Exports = append(top.Exports, p.Exports...)
		top.Files = append(top.Files, p.Files...)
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
	for _, r := range rows {
		id := api.TopRow{Volume: r.Volume, Inode: r.Inode}
		if r.Inode == 0 {
			id.Name = r.Name
		}
		i, seen := places[id]
		if !seen {
			places[id], merged = len(merged), append(merged, r)
			continue
		}
		sum := &merged[i]
		if r.Inode != 0 && sum.Name == FileName(r.Inode, nil) {
			sum.Name = r.Name
		}
		sum.Latency = time.Duration((float64(sum.Latency)*sum.Ops + float64(r.Latency)*r.Ops) / (sum.Ops + r.Ops))
		sum.MaxLatency = max(sum.MaxLatency, r.MaxLatency)
		sum.Ops += r.Ops
		sum.Limited += r.Limited
		sum.ReadBytes += r.ReadBytes
		sum.WrittenBytes += r.WrittenBytes
	}
	slices.SortFunc(merged, func(a, b api.TopRow) int {
		return cmp.Or(q.compare(&a.Load, &b.Load), cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.Name, b.Name))
	})
	return merged
}
