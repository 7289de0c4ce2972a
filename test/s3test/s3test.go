// Package s3test runs S3 servers on loopback for long tests.
package s3test

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	user, password = "holdfast", "only-for-tests"

	// Bucket exists on every Server.
	Bucket = "backups"
	// Credentials is the content of a credentials file for Bucket.
	Credentials = "aws_access_key_id=" + user + "\naws_secret_access_key=" + password + "\n"
)

// Kind is an implementation of S3. Its value is its package in conda-forge.
type Kind string

// The values of Kind. Only MinIO is used with Object Lock.
const (
	MinIO     Kind = "minio"
	SeaweedFS Kind = "seaweedfs"
	Rclone    Kind = "rclone"
)

// Each runs a subtest with a new server of each kind.
func Each(t *testing.T, test func(t *testing.T, server *Server)) {
	for _, kind := range []Kind{MinIO, SeaweedFS, Rclone} {
		t.Run(string(kind), func(t *testing.T) { test(t, Start(t, kind)) })
	}
}

// Server is the process of an S3 server.
type Server struct {
	Endpoint string
	// Client has all rights, like Credentials.
	Client *minio.Client

	t            testing.TB
	address, dir string
	argv         []string
	cmd          *exec.Cmd
}

// Start starts a server that ends with the test.
func Start(t testing.TB, kind Kind) *Server {
	server := &Server{t: t, dir: t.TempDir()}
	ports := freePorts(t, 8)
	server.address = "127.0.0.1:" + ports[0]
	server.Endpoint = "http://" + server.address
	data := t.TempDir()

	switch kind {
	case MinIO:
		server.argv = []string{find(t, kind, "minio"), "server", "--quiet", "--address", server.address, data}
	case Rclone:
		server.argv = []string{
			find(t, kind, "rclone"), "serve", "s3", "--addr", server.address, "--auth-key", user + "," + password, data,
		}
	case SeaweedFS:
		server.argv = []string{
			find(t, kind, "weed"), "server", "-dir=" + data, "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
			"-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=1MiB",
			"-s3", "-s3.port=" + ports[0], "-s3.port.grpc=" + ports[1], "-s3.port.iceberg=0",
			"-master.port=" + ports[2], "-master.port.grpc=" + ports[3],
			"-volume.port=" + ports[4], "-volume.port.grpc=" + ports[5],
			"-filer.port=" + ports[6], "-filer.port.grpc=" + ports[7],
		}
	}

	t.Cleanup(server.Stop)
	server.Restart()
	return server
}

// freePorts returns different ports of 127.0.0.1 that are not in use.
func freePorts(t testing.TB, count int) (ports []string) {
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		ports = append(ports, strconv.Itoa(listener.Addr().(*net.TCPAddr).Port))
	}
	return ports
}

// find returns a server's program, which `./dev test-long` installs from conda-forge.
func find(t testing.TB, kind Kind, name string) string {
	cache, _ := os.UserCacheDir() // without it, only PATH is searched
	for _, candidate := range []string{filepath.Join(cache, "holdfast-test", string(kind), "bin", name), name} {
		if program, err := exec.LookPath(candidate); err == nil {
			return program
		}
	}
	t.Fatalf("needs %s in PATH; `./dev test-long` installs it with micromamba", name)
	return ""
}

// Restart starts a stopped server with its data, and waits until it can store objects.
func (s *Server) Restart() {
	s.cmd = exec.Command(s.argv[0], s.argv[1:]...)
	s.cmd.Dir = s.dir
	s.cmd.Env = []string{
		"HOME=" + s.dir, "PATH=" + os.Getenv("PATH"),
		"MINIO_ROOT_USER=" + user, "MINIO_ROOT_PASSWORD=" + password, "MINIO_BROWSER=off", "MINIO_UPDATE=off",
		"AWS_ACCESS_KEY_ID=" + user, "AWS_SECRET_ACCESS_KEY=" + password,
	}
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := s.cmd.Start(); err != nil {
		s.t.Fatal(err)
	}

	client, err := minio.New(s.address, &minio.Options{
		Creds:      credentials.NewStaticV4(user, password, ""),
		MaxRetries: 1,
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.Client = client

	begin := time.Now()
	for {
		err := s.tryBucket()
		if err == nil {
			return
		}
		if time.Since(begin) > 2*time.Minute {
			s.t.Fatalf("%s has not started: %v", s.argv[0], err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// tryBucket creates Bucket if it is missing, and stores and deletes an object. SeaweedFS responds
// before it can do that.
func (s *Server) tryBucket() error {
	ctx := s.t.Context()
	exists, err := s.Client.BucketExists(ctx, Bucket)
	if err == nil && !exists {
		err = s.Client.MakeBucket(ctx, Bucket, minio.MakeBucketOptions{})
	}
	if err != nil {
		return err
	}

	const name = "ready"
	_, err = s.Client.PutObject(ctx, Bucket, name, strings.NewReader(name), int64(len(name)), minio.PutObjectOptions{})
	if err != nil {
		return err
	}
	return s.Client.RemoveObject(ctx, Bucket, name, minio.RemoveObjectOptions{})
}

// Stop kills the server.
func (s *Server) Stop() {
	if s.cmd != nil && s.cmd.Process != nil {
		_ = s.cmd.Process.Kill() // it may have exited
		_ = s.cmd.Wait()
		s.cmd = nil
	}
}

// MakeLockedBucket creates a bucket that locks each new object for a day.
func (s *Server) MakeLockedBucket(name string, mode minio.RetentionMode) {
	err := s.Client.MakeBucket(s.t.Context(), name, minio.MakeBucketOptions{ObjectLocking: true})
	if err != nil {
		s.t.Fatal(err)
	}

	err = s.Client.SetObjectLockConfig(s.t.Context(), name, &mode, new(uint(1)), new(minio.Days))
	if err != nil {
		s.t.Fatal(err)
	}
}
