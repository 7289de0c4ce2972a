package backups

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

func storeSecret(c *nodetest.Cluster, name string, kind config.SecretKind, value string) api.Change {
	c.T.Helper()
	change, err := c.Nodes[0].API().SetSecret(c.Context(), name, api.SecretRequest{Kind: string(kind), Value: value})
	c.Must(err)
	return change
}

func TestStoredSecrets(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.TwoAndWitness, nil)
		ctx := c.Context()
		admin := c.Nodes[0].API()
		mailbox := c.NewInbox()
		hook, err := os.ReadFile(filepath.Join(c.Dir, "notify", "url"))
		c.Must(err)

		// A preview needs no secrets, but the change does.
		where := config.Repository{Location: t.TempDir(), KeyFile: "secret:old"}
		apply := func(url string, dryRun bool) error {
			cfg, err := admin.Config(ctx)
			c.Must(err)
			cfg.Spec.Notify[0].Webhook.URLFile = url
			cfg.Spec.Volumes[0].Backups = []config.Backup{{Name: "job", Repository: where}}
			request := api.ApplyRequest{Base: cfg.Revision, Spec: cfg.Spec, DryRun: dryRun, Confirm: true}
			_, err = admin.Apply(ctx, request)
			return err
		}
		c.Must(apply("secret:hook", true))
		nodetest.WantRefusal(t, "a missing secret", apply("secret:hook", false), "holdfast config secret set")

		storeSecret(c, "hook", config.WebhookURL, string(hook)+"/a-token-that-is-as-long-as-a-key\n")
		if got := storeSecret(c, "old", config.BackupKey, strings.Repeat("o", 32)); len(got.Warnings) != 1 {
			t.Errorf("storing a key: got %+v, want a warning", got)
		}
		c.Must(apply("secret:hook", false))
		nodetest.WantRefusal(t, "a key as a URL", apply("secret:old", true), "not webhook-url")
		c.RunBackup(c.Leader())

		// Both data nodes can open the secrets with the new cluster key.
		c.Rotate(api.RotateRequest{})
		c.Rotate(api.RotateRequest{Finish: true})
		c.AwaitAllRespond()
		deliveries, err := api.OpTestAlerts.Call(ctx, admin.Conn, api.AlertTestRequest{})
		if got := mailbox.Count(func(*api.Notification) bool { return true }); err != nil || got < 2 {
			t.Errorf("got %d notifications, %+v, %v; want one from each data node", got, deliveries, err)
		}

		_, err = admin.ChangeBackupKey(ctx, "v", api.BackupKeyRequest{NewKeyFile: "secret:hook"})
		nodetest.WantRefusal(t, "a URL as a key", err, "not backup-key")
		storeSecret(c, "new", config.BackupKey, strings.Repeat("n", 32))
		_, err = admin.ChangeBackupKey(ctx, "v", api.BackupKeyRequest{NewKeyFile: "secret:new"})
		c.Must(err)

		// The user's own copy opens the repository.
		c.PutSecret("new", strings.Repeat("n", 32)+"\n")
		expectNewKey(c, where)

		_, err = c.Nodes[2].API().SetSecret(ctx, "x", api.SecretRequest{Kind: "mail-password", Value: "x"})
		nodetest.WantRefusal(t, "storing on the witness", err, "data node")
		for _, kind := range append([]string{"unknown"}, config.SecretKinds...) {
			for _, value := range []string{"", "PRIVATE\nx", strings.Repeat("\xff", 32), strings.Repeat("x", 9000)} {
				_, err := admin.SetSecret(ctx, "x", api.SecretRequest{Kind: kind, Value: value})
				if api.HTTPStatus(err) != http.StatusBadRequest || strings.Contains(err.Error(), "PRIVATE") {
					t.Errorf("%s %.20q: got %v, want status 400 without the value", kind, value, err)
				}
			}
		}
	})
}

func TestMirrorWithStoredBundle(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		source := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		target := nodetest.NewSite(t, nodetest.OneDataNode, source)
		request := api.CertificateRequest{Name: "a", Mirror: true}
		issued, err := target.Nodes[0].API().CreateCertificate(target.Context(), request)
		target.Must(err)
		target.SetOffsite(nil, []config.Mirror{{Export: "/data", Accept: "a"}})
		target.MustMirror(api.MirrorDemote)

		storeSecret(source, "b", config.MirrorCertificate, issued.Bundle)
		source.SetOffsite(nil, []config.Mirror{{
			Export:          "/data",
			To:              []string{target.Nodes[0].Peer},
			CertificateFile: "secret:b",
			Every:           config.Duration(time.Hour),
		}})
		source.MustWrite(source.Mount("3", "/data"), "f", []byte("sent"))
		source.MustMirror(api.MirrorSync)
		target.MustRead(target.Mount("3", "/data"), "f", []byte("sent"))
	})
}
