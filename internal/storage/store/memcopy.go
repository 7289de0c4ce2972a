package store

import "maps"

// Copy returns a new store with the durable contents of m, like a snapshot of a virtual machine.
func (m *Mem) Copy() *Mem {
	m.mu.RLock()
	defer m.mu.RUnlock()
	c := NewMem()
	c.root = m.crashRoots[0]
	c.crashRoots = []tree{c.root}
	for id, o := range m.synced {
		c.objects[id], c.synced[id] = o.deepCopy(), o.deepCopy()
	}
	return c
}

// deepCopy returns a copy that shares no pages with o.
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
