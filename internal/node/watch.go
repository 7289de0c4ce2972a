package node

import (
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/serving"
)

// watch samples conditions whose duration matters, until the node stops.
func (n *Node) watch() {
	for n.ctx.Err() == nil {
		n.cluster.Observe()
		for _, server := range n.servers() {
			server.Observe()
		}
		wait.Pause(n.ctx, wait.UntilBeat(watchInterval))
	}
}

// watchInterval is how often watch takes a sample.
const watchInterval = 500 * time.Millisecond

// watchRequests checks how long the clients of this node's volumes have been waiting. It must not
// block on a disk itself.
func (n *Node) watchRequests() {
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-wait.Beat(serving.WatchInterval):
			for _, server := range n.servers() {
				server.WatchRequests()
			}
		}
	}
}

// configFileInterval is how often a node rereads its configuration file.
const configFileInterval = 10 * time.Second

// watchFile reports edits of the node's configuration file, which take effect only at a restart.
// It also rereads the page's certificate, and notices when crashed jobs are turned on again.
func (n *Node) watchFile() {
	for n.ctx.Err() == nil {
		n.problems.SetResult(api.FaultNotInEffect, "the file "+n.local.File(), n.settings.Load().CheckFile())
		n.page.ReloadCertificate()
		n.jobGuard.CheckFile()
		wait.Pause(n.ctx, wait.UntilBeat(configFileInterval))
	}
}
