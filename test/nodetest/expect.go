package nodetest

import "holdfast/test/alerttest"

// ExpectAlert waits until a node reports an alert with the given code, whose remedy contains all
// the commands. See package alerttest.
func (c *Cluster) ExpectAlert(member *Node, code string, commands ...string) {
	c.T.Helper()
	alerttest.ExpectAlert(c.T, alerttest.OfNode(c.Context(), member.API()), code, commands...)
}
