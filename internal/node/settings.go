package node

import (
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
)

// configFileInterval is how often a node rereads its configuration file.
const configFileInterval = 10 * time.Second

// watchFile reports edits of the node's configuration file, which take effect only at a restart.
// It also rereads the page's certificate, and notices when crashed jobs are turned on again.
func (n *Node) watchFile() {
	for n.ctx.Err() == nil {
		n.problems.SetResult(api.FaultNotInEffect, "the file "+n.local.File(), n.settings.Load().CheckFile())
		n.reloadPageCertificate()
		n.jobGuard.CheckFile()
		wait.Pause(n.ctx, wait.UntilBeat(configFileInterval))
	}
}
