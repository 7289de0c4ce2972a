package activity

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/api"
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
	meter *Meter
	key   key
	load  api.Load
}

// insert adds e to a sorted list, unless the list is full of busier entries.
func (q query) insert(list []entry, e entry) []entry {
	compare := func(a, b entry) int {
		return cmp.Or(q.compare(&a.load, &b.load), cmp.Compare(a.meter.volume, b.meter.volume), slices.Compare(a.key[:], b.key[:]))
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

// snapshot returns a copy of both periods, so that requests need not wait while a query reads them.
func (m *Meter) snapshot() (both [2]period, open bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	both = [2]period{m.previous, m.current}
	for i := range lists { // the previous tables no longer change
		both[1].tables[i].buckets = slices.Clone(m.current.tables[i].buckets)
	}
	return both, !m.closed
}

// top returns this node's part of the load.
func (r *Recorder) top(ctx context.Context, q query) api.Top {
	var meters []*Meter
	var periods [][2]period
	r.mu.Lock()
	top := api.Top{Window: max(time.Since(r.previous), time.Second)}
	for _, m := range r.meters {
		if q.volume != "" && q.volume != m.volume {
			continue
		}
		if both, open := m.snapshot(); open && both[0].total.Ops+both[1].total.Ops > 0 {
			meters, periods = append(meters, m), append(periods, both)
		}
	}
	r.mu.Unlock()

	var best [lists][]entry
	sums := map[key]Counts{}
	for i, m := range meters {
		previous, current := &periods[i][0], &periods[i][1]
		current.total.add(&previous.total)
		top.Volumes = append(top.Volumes, api.TopRow{Volume: m.volume, Name: m.volume, Load: current.total.load(top.Window)})
		for list := range lists {
			clear(sums)
			previous.tables[list].sum(sums)
			current.tables[list].sum(sums)
			for k, c := range sums {
				best[list] = q.insert(best[list], entry{m, k, c.load(top.Window)})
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
		if path := e.meter.names.ExportPath(uint32(e.key[1])); path != "" {
			top.Exports = append(top.Exports, e.row(path))
		}
	}
	top.Files = fileRows(ctx, best[files])
	return top
}

func (e entry) row(name string) api.TopRow {
	return api.TopRow{Volume: e.meter.volume, Name: name, Load: e.load}
}

// fileRows names files. It asks their volumes concurrently, because each may wait for its disk.
func fileRows(ctx context.Context, entries []entry) []api.TopRow {
	places := map[*Meter][]int{}
	for i, e := range entries {
		places[e.meter] = append(places[e.meter], i)
	}
	rows := make([]api.TopRow, len(entries))
	var all sync.WaitGroup
	for m, at := range places {
		all.Go(func() {
			var inodes []uint64
			for _, i := range at {
				inodes = append(inodes, entries[i].key[1])
			}
			paths := m.names.FilePaths(ctx, inodes)
			for j, i := range at {
				rows[i] = entries[i].row(FileName(inodes[j], paths))
				rows[i].Inode = inodes[j]
			}
		})
	}
	all.Wait()
	return rows
}

// combine adds up the parts of several nodes.
func (q query) combine(parts []api.Top) (top api.Top) {
	for _, p := range parts {
		top.Window = max(top.Window, p.Window)
		top.Volumes, top.Clients = append(top.Volumes, p.Volumes...), append(top.Clients, p.Clients...)
		top.Users, top.Exports = append(top.Users, p.Users...), append(top.Exports, p.Exports...)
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
		sum.ReadBytes += r.ReadBytes
		sum.WrittenBytes += r.WrittenBytes
	}
	slices.SortFunc(merged, func(a, b api.TopRow) int {
		return cmp.Or(q.compare(&a.Load, &b.Load), cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.Name, b.Name))
	})
	return merged
}
