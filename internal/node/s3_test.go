//go:build long

package node_test

import (
	"testing"

	"holdfast/internal/cluster/config"
	"holdfast/test/miniotest"
)

func TestBackupJobInS3(t *testing.T) {
	s := miniotest.Start(t)
	testBackupJob(t, config.Repository{Location: "s3://" + miniotest.Bucket + "/v", Endpoint: s.Endpoint, CredentialsFile: "s3"}, func() func() {
		s.Stop()
		return s.Restart
	})
}
