package clustergroup

import (
	"sync"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// commandsKept is the number of results cached for retries. It exceeds the number of commands
// issued while a caller waits for a leader.
const commandsKept = 1024

// commands tracks the cluster commands in flight on this node and the most recently applied
// commands, regardless of which node proposed them. This makes it safe to retry a command on the
// next leader: a new leader applies all surviving entries before it starts leading, so it
// recognizes a duplicate. The zero value is ready to use.
type commands struct {
	mu         sync.Mutex
	byID       map[string]*command
	appliedIDs []string // IDs of applied commands, oldest first
}

// command is a tracked command. Once done is closed, hasResult indicates whether result is
// valid; if it is false, this node does not know the outcome.
type command struct {
	done      chan struct{}
	hasResult bool
	result    cluster.Result
}

// begin starts to track the command with the given ID. If that ID is already in flight or was
// applied recently, it returns the existing command and false. Otherwise the caller must propose
// the command, and call drop if that fails.
func (c *commands) begin(id string) (cmd *command, first bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if cmd, ok := c.byID[id]; ok {
		return cmd, false
	}
	return c.addLocked(id), true
}

func (c *commands) addLocked(id string) *command {
	cmd := &command{done: make(chan struct{})}
	if c.byID == nil {
		c.byID = make(map[string]*command)
	}
	c.byID[id] = cmd
	return cmd
}

// recordResult records a command's result and wakes the callers that wait for it. known says
// whether result is valid.
func (c *commands) recordResult(id string, result cluster.Result, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	cmd, ok := c.byID[id]
	if !ok {
		cmd = c.addLocked(id) // it is not in flight here, but a retry may still arrive
	}
	if wait.Ended(cmd.done) {
		return // the first result stands
	}

	cmd.result = result
	cmd.hasResult = known
	close(cmd.done)

	c.appliedIDs = append(c.appliedIDs, id)
	if len(c.appliedIDs) > commandsKept {
		delete(c.byID, c.appliedIDs[0])
		c.appliedIDs = c.appliedIDs[1:]
	}
}

// drop forgets a command that was not proposed.
func (c *commands) drop(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dropLocked(id)
}

// dropLocked forgets a command unless it has been applied. Its callers wake up to an unknown
// outcome.
func (c *commands) dropLocked(id string) {
	if cmd, ok := c.byID[id]; ok && !wait.Ended(cmd.done) {
		close(cmd.done)
		delete(c.byID, id)
	}
}

// abandon forgets all commands in flight after leadership is lost. The next leader determines
// whether they take effect.
func (c *commands) abandon() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.byID {
		c.dropLocked(id)
	}
}
