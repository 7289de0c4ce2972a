package clustergroup

import (
	"sync"

	"holdfast/internal/cluster"
)

// commandsKept is how many results are kept for those who ask again: more than are made while one
// waits for a leader.
const commandsKept = 1024

// commands are the cluster's commands that are on their way here, and the last ones that took
// effect, whoever proposed them. So a command whose leader was lost can be tried again at the next
// one, which has applied all that could take effect before it leads. The zero value is ready.
type commands struct {
	mu     sync.Mutex
	byID   map[string]*command
	recent []string // those that took effect, oldest first
}

// command is one of them. When done is closed, result is what it brought if known is true;
// otherwise nobody here can tell.
type command struct {
	done   chan struct{}
	known  bool
	result cluster.Result
}

// begin returns the command of that ID, and whether the caller has to propose it.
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

// applied notes that a command took effect.
func (c *commands) applied(id string, result cluster.Result, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cmd, ok := c.byID[id]
	if !ok {
		cmd = c.addLocked(id)
	}
	if cmd.ended() {
		return
	}
	cmd.result, cmd.known = result, known
	close(cmd.done)
	c.recent = append(c.recent, id)
	if len(c.recent) > commandsKept {
		delete(c.byID, c.recent[0])
		c.recent = c.recent[1:]
	}
}

func (cmd *command) ended() bool {
	select {
	case <-cmd.done:
		return true
	default:
		return false
	}
}

// drop forgets a command that was not proposed.
func (c *commands) drop(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dropLocked(id)
}

func (c *commands) dropLocked(id string) {
	if cmd, ok := c.byID[id]; ok && !cmd.ended() {
		close(cmd.done)
		delete(c.byID, id)
	}
}

// abandon forgets all commands that are on their way: the lead is lost, and whether they take
// effect is for the next leader to say.
func (c *commands) abandon() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.byID {
		c.dropLocked(id)
	}
}
