package throttle

import (
	"container/heap"
	"time"
)

const (
	// maxDebtors limits the lanes that have a debt of their own with one allowance. Further lanes
	// share one debt, so that a client cannot outrun a limit by using ever new addresses.
	maxDebtors = 1024
	// maxOversleep is how late a lane may notice that its debt was paid sooner than expected.
	maxOversleep = 50 * time.Millisecond
)

// allowance is a token bucket whose overdrafts belong to the lanes that made them. Its unit is time
// at the rate of the limit, so it earns one second each second. The earnings pay off all debts in
// equal parts, and are saved if there are none. This is generalized processor sharing: a debt of d
// among n debtors is paid after at most n*d, however large the other debts are.
type allowance struct {
	burst time.Duration
	saved time.Duration // at most burst, and 0 while there are debts

	// paid is the sum of the parts that each debtor has received. Debts are stored relative to it,
	// so that a payment need not visit them all.
	paid  time.Duration
	debts map[laneID]*debt
	queue debtQueue
}

type debt struct {
	lane       laneID
	endsAtPaid time.Duration // the value of allowance.paid at which it ends
	index      int           // in allowance.queue
	reduced    chan struct{} // closed by a refund; nil unless a request has waited for the debt
}

func newAllowance(burst time.Duration) allowance {
	return allowance{burst: burst, saved: burst, debts: map[laneID]*debt{}}
}

// debtor returns the key of a lane's debt. Once there are maxDebtors, all further lanes share the
// zero key.
func (a *allowance) debtor(lane laneID) laneID {
	if len(a.debts) >= maxDebtors && a.debts[lane] == nil {
		return laneID{}
	}
	return lane
}

// earn divides an amount equally among the lanes' debts. What is left once all debts are paid is
// saved, up to burst.
func (a *allowance) earn(amount time.Duration) {
	// All debts shrink by equal parts, so the smallest ends first. Each round pays it off, and pays
	// as much toward each of the others.
	for len(a.queue) > 0 {
		debtors := time.Duration(len(a.queue))
		smallest := a.queue[0]
		needed := (smallest.endsAtPaid - a.paid) * debtors
		if amount < needed {
			a.paid += amount / debtors
			return
		}

		amount -= needed
		a.paid = smallest.endsAtPaid
		heap.Pop(&a.queue)
		delete(a.debts, smallest.lane)
	}
	a.saved = min(a.saved+amount, a.burst)
}

// spend takes an amount from the savings, and adds what they lack to the lane's debt.
func (a *allowance) spend(lane laneID, amount time.Duration) {
	covered := min(amount, a.saved)
	a.saved -= covered
	if covered == amount {
		return
	}

	lane = a.debtor(lane)
	owed := a.debts[lane]
	if owed == nil {
		// A debt that ends at the current value of paid is empty.
		owed = &debt{lane: lane, endsAtPaid: a.paid}
		a.debts[lane] = owed
		heap.Push(&a.queue, owed)
	}
	owed.endsAtPaid += amount - covered
	heap.Fix(&a.queue, owed.index)
}

// refund gives back an amount that a lane was charged by spend. The lane's own debt is reduced
// first.
func (a *allowance) refund(lane laneID, amount time.Duration) {
	if owed := a.debts[a.debtor(lane)]; owed != nil {
		canceled := min(amount, owed.endsAtPaid-a.paid)
		amount -= canceled
		owed.endsAtPaid -= canceled
		heap.Fix(&a.queue, owed.index)

		// Wake the requests that wait for the debt.
		if owed.reduced != nil {
			close(owed.reduced)
			owed.reduced = nil
		}
	}

	// The rest goes to the other debts or the savings. earn also removes a debt that is now empty.
	a.earn(amount)
}

// pause tells a lane when to look at its debt again. The zero value means that it has none.
type pause struct {
	length time.Duration
	ended  <-chan struct{} // closed if it should look sooner
}

// pauseFor returns how long a lane should wait before it looks at its debt again.
func (a *allowance) pauseFor(lane laneID) pause {
	owed := a.debts[a.debtor(lane)]
	if owed == nil {
		return pause{}
	}
	if owed.reduced == nil {
		owed.reduced = make(chan struct{})
	}

	// The debt takes between alone and shared to pay, because the other debts may end at any moment
	// or outlast it. The pause exceeds the shorter time by at most maxOversleep.
	alone := owed.endsAtPaid - a.paid
	shared := alone * time.Duration(len(a.queue))
	return pause{length: min(shared, alone+maxOversleep), ended: owed.reduced}
}

// debtQueue is a heap with the smallest debt first.
type debtQueue []*debt

// Len implements heap.Interface.
func (q *debtQueue) Len() int { return len(*q) }

// Less implements heap.Interface.
func (q *debtQueue) Less(i, j int) bool { return (*q)[i].endsAtPaid < (*q)[j].endsAtPaid }

// Swap implements heap.Interface.
func (q *debtQueue) Swap(i, j int) {
	debts := *q
	debts[i], debts[j] = debts[j], debts[i]
	debts[i].index = i
	debts[j].index = j
}

// Push implements heap.Interface.
func (q *debtQueue) Push(x any) {
	d := x.(*debt)
	d.index = len(*q)
	*q = append(*q, d)
}

// Pop implements heap.Interface.
func (q *debtQueue) Pop() any {
	last := len(*q) - 1
	d := (*q)[last]
	*q = (*q)[:last]
	return d
}
