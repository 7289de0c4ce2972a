package disks

import (
	"fmt"
	"maps"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// putOnLUKS makes a node's sysfs show its disks on dm-crypt, and returns the file that says so.
func putOnLUKS(t *testing.T, n *nodetest.Node) string {
	t.Helper()
	var stat unix.Stat_t
	if err := unix.Stat(n.File, &stat); err != nil {
		t.Fatal(err)
	}

	dir := fmt.Sprintf("%s-sys/dev/block/%d:%d/dm", n.Dir, unix.Major(stat.Dev), unix.Minor(stat.Dev))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(dir+"/uuid", []byte("CRYPT-LUKS2-01-data\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir + "/uuid"
}

// TestRequiredEncryption follows a volume while its nodes gain and lose encryption.
func TestRequiredEncryption(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Extra: "    encryption: required\n"})
		onLUKS := c.Nodes[0]
		declared := c.Nodes[1]
		last := c.Nodes[2]
		_, err := onLUKS.API().CreateVolume(c.Context(), api.VolumeRequest{Spec: c.Spec()})
		nodetest.WantRefusal(t, "without encrypted disks", err,
			"the data directory of node a is not known to be encrypted")

		copies := func(want map[string]string) {
			t.Helper()
			c.AwaitVolume(fmt.Sprint("copies ", want), func(v *api.VolumeStatus) bool {
				got := map[string]string{}
				for _, r := range v.Replicas {
					got[r.Node] = r.Encrypted
				}
				return maps.Equal(got, want) && len(v.Members) == len(want)
			})
		}

		uuid := putOnLUKS(t, onLUKS)
		c.MustStop(declared)
		declared.Configure("encrypted: [" + declared.Dir + "]")
		c.Start(declared)
		nodetest.Await(t, func() bool {
			s, err := onLUKS.API().State(c.Context())
			return err == nil && len(s.Nodes[0].Encrypted)+len(s.Nodes[1].Encrypted) == 2
		}, func() string { return "the nodes do not report their encryption" })

		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		copies(map[string]string{"a": "yes", "b": "declared"})
		c.AwaitAlertAndVerdict("not-in-effect",
			"it has fewer encrypted copies than configured: the data directory of node c")

		repository, _ := c.BackUpCopy(onLUKS, "v", api.CopyBackupRequest{})
		putOnLUKS(t, last)
		copies(map[string]string{"a": "yes", "b": "declared", "c": "yes"})

		c.Must(os.Remove(uuid))
		c.AwaitAlertAndVerdict("not-in-effect", "encryption is not in effect: the data directory of node a")
		copies(map[string]string{"a": config.EncryptedUnknown, "b": "declared", "c": "yes"})

		c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
		_, err = onLUKS.API().TakeOver(c.Context(), "v", api.TakeOverRequest{Repository: repository})
		nodetest.WantRefusal(t, "a restore", err, "restart the node. --file restores")
	})
}
