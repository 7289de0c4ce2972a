package simdisk

// Copy returns a new disk with the durable contents of s, like a snapshot of a virtual machine. It
// omits changes that a crash could undo. seed determines its random choices.
func (s *Disk) Copy(seed uint64) *Disk {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := New(seed)
	c.torn = s.torn
	c.capacity = s.capacity
	c.root = copyDurable(s.root, map[*node]*node{}, &c.used)
	return c
}

// copyDurable recursively copies a file or directory. copies maps the nodes already copied to their
// copies.
func copyDurable(n *node, copies map[*node]*node, used *int64) *node {
	if c := copies[n]; c != nil {
		c.links++
		return c
	}
	c := &node{dir: n.dir, name: n.name, links: 1}
	copies[n] = c
	if n.dir {
		c.entries, c.durable = map[string]*node{}, map[string]*node{}
		for name, to := range n.durable {
			below := copyDurable(to, copies, used)
			c.entries[name], c.durable[name] = below, below
		}
		return c
	}
	c.content = newContent()
	c.size = n.size
	if len(n.sizes) > 0 {
		c.size = n.sizes[0]
	}
	for i, p := range n.pages {
		if p == nil {
			c.pages[i] = nil
			continue
		}
		page := *p
		c.pages[i] = &page
	}
	for sector, contents := range n.dirty {
		if p := c.pages[sector*sectorBytes/pageBytes]; p != nil {
			at := p[sector*sectorBytes%pageBytes:][:sectorBytes]
			clear(at)
			copy(at, contents[0])
		}
	}
	*used += c.allocated()
	return c
}
