package store

import "maps"

// Copy returns another store with what this one has durably, as a snapshot of a machine does.
func (m *Mem) Copy() *Mem {
	m.mu.RLock()
	defer m.mu.RUnlock()
	c := NewMem()
	c.root = m.crashRoots[0]
	c.crashRoots = []*node{c.root}
	for id, o := range m.synced {
		c.objects[id], c.synced[id] = o.deepCopy(), o.deepCopy()
	}
	return c
}

// deepCopy shares no page with o.
func (o *memObject) deepCopy() *memObject {
	c := &memObject{size: o.size, pages: maps.Clone(o.pages)}
	for i, p := range c.pages {
		if p != nil {
			page := *p
			c.pages[i] = &page
		}
	}
	return c
}
