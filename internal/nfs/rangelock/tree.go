package rangelock

// tree is an AVL tree of locks, ordered by start and then by owner. Each node tracks two locks in
// its subtree: the lock that ends last, and the lock that ends last among those with a different
// owner. A search can therefore find the first lock in a range that belongs to another owner in
// logarithmic time, however the locks are distributed among owners.
type tree[O comparable] struct {
	root    *node[O]
	compare func(a, b O) int
}

type node[O comparable] struct {
	Lock[O]
	left, right *node[O]
	// far is the lock with the highest End in this subtree. other is the lock with the highest End
	// among those whose owner differs from far.Owner, or nil if there is none.
	far, other *node[O]
	height     int8
}

// order compares a key with a node's key.
func (t *tree[O]) order(start uint64, owner O, n *node[O]) int {
	switch {
	case start < n.Start:
		return -1
	case start > n.Start:
		return 1
	}
	return t.compare(owner, n.Owner)
}

func (t *tree[O]) insert(l Lock[O]) { t.root = t.put(t.root, l) }

func (t *tree[O]) put(n *node[O], l Lock[O]) *node[O] {
	if n == nil {
		n = &node[O]{Lock: l}
		n.update()
		return n
	}
	if t.order(l.Start, l.Owner, n) < 0 {
		n.left = t.put(n.left, l)
	} else {
		n.right = t.put(n.right, l)
	}
	return n.balance()
}

// remove deletes the owner's lock that starts at start, which must exist.
func (t *tree[O]) remove(start uint64, owner O) { t.root = t.cut(t.root, start, owner) }

func (t *tree[O]) cut(n *node[O], start uint64, owner O) *node[O] {
	switch c := t.order(start, owner, n); {
	case c < 0:
		n.left = t.cut(n.left, start, owner)
	case c > 0:
		n.right = t.cut(n.right, start, owner)
	case n.left == nil:
		return n.right
	case n.right == nil:
		return n.left
	default:
		next := n.right
		for next.left != nil {
			next = next.left
		}
		n.Lock = next.Lock
		n.right = t.cut(n.right, next.Start, next.Owner)
	}
	return n.balance()
}

// first returns the first lock that is not owned by o and ends at or after the given offset, or nil
// if there is none.
func (t *tree[O]) first(o O, at uint64) *node[O] {
	n := t.root
	for n != nil {
		switch {
		case n.left != nil && n.left.reaches(o, at):
			n = n.left
		case n.Owner != o && n.End >= at:
			return n
		default:
			n = n.right
		}
	}
	return nil
}

// each calls yield, in order, for the locks not owned by o that overlap r, until yield returns
// false.
func (n *node[O]) each(o O, r Range, yield func(Lock[O]) bool) bool {
	if n == nil || !n.reaches(o, r.Start) {
		return true
	}
	if !n.left.each(o, r, yield) {
		return false
	}
	if n.Start > r.End {
		return true
	}
	return (n.Owner == o || n.End < r.Start || yield(n.Lock)) && n.right.each(o, r, yield)
}

// reaches reports whether n's subtree has a lock that is not owned by o and ends at or after the
// given offset.
func (n *node[O]) reaches(o O, at uint64) bool {
	far := n.far
	if far.Owner == o {
		far = n.other
	}
	return far != nil && far.End >= at
}

func (n *node[O]) level() int8 {
	if n == nil {
		return 0
	}
	return n.height
}

// update recomputes n's height, far and other from its children.
func (n *node[O]) update() {
	n.height = 1 + max(n.left.level(), n.right.level())
	n.far = n
	n.other = nil
	for _, side := range [...]*node[O]{n.left, n.right} {
		if side != nil {
			n.consider(side.far)
			n.consider(side.other)
		}
	}
}

// consider updates n.far and n.other with a lock from n's subtree.
func (n *node[O]) consider(c *node[O]) {
	switch {
	case c == nil:
	case c.Owner == n.far.Owner:
		if c.End > n.far.End {
			n.far = c
		}
	case c.End > n.far.End:
		n.far, n.other = c, n.far
	case n.other == nil || c.End > n.other.End:
		n.other = c
	}
}

// balance brings the heights of both subtrees to within one of each other, and returns the new
// root.
func (n *node[O]) balance() *node[O] {
	switch lean := n.left.level() - n.right.level(); {
	case lean > 1:
		if n.left.left.level() < n.left.right.level() {
			n.left = n.left.rotateLeft()
		}
		return n.rotateRight()
	case lean < -1:
		if n.right.right.level() < n.right.left.level() {
			n.right = n.right.rotateRight()
		}
		return n.rotateLeft()
	}
	n.update()
	return n
}

func (n *node[O]) rotateLeft() *node[O] {
	top := n.right
	n.right, top.left = top.left, n
	n.update()
	top.update()
	return top
}

func (n *node[O]) rotateRight() *node[O] {
	top := n.left
	n.left, top.right = top.right, n
	n.update()
	top.update()
	return top
}
