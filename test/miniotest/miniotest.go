// Package miniotest runs MinIO on loopback for long tests.
package miniotest

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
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

// Server is a MinIO process.
type Server struct {
	Endpoint string
	// Client has all rights, like Credentials.
	Client *minio.Client

	t                     testing.TB
	program, address, dir string
	cmd                   *exec.Cmd
}

// Start starts a server that ends with the test.
func Start(t testing.TB) *Server {
	server := &Server{t: t, program: find(t), dir: t.TempDir()}

	// The listener only finds a free port.
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server.address = listener.Addr().String()
	server.Endpoint = "http://" + server.address
	listener.Close()

	t.Cleanup(server.Stop)
	server.Restart()
	return server
}

// find returns MinIO's program, which `./dev test-long` installs from conda-forge.
func find(t testing.TB) string {
	cache, _ := os.UserCacheDir() // without it, only PATH is searched
	for _, name := range []string{filepath.Join(cache, "holdfast-test/minio/bin/minio"), "minio"} {
		if program, err := exec.LookPath(name); err == nil {
			return program
		}
	}
	t.Fatal("needs minio in PATH; `./dev test-long` installs it with micromamba")
	return ""
}

// Restart starts a stopped server with its data, and waits until it responds.
func (s *Server) Restart() {
	s.cmd = exec.Command(s.program, "server", "--quiet", "--address", s.address, filepath.Join(s.dir, "data"))
	s.cmd.Env = []string{
		"HOME=" + s.dir, "PATH=" + os.Getenv("PATH"), "MINIO_ROOT_USER=" + user, "MINIO_ROOT_PASSWORD=" + password,
		"MINIO_BROWSER=off", "MINIO_UPDATE=off",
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
		err := client.MakeBucket(s.t.Context(), Bucket, minio.MakeBucketOptions{})
		if err == nil || minio.ToErrorResponse(err).Code == minio.BucketAlreadyOwnedByYou {
			return
		}
		if time.Since(begin) > 2*time.Minute {
			s.t.Fatalf("MinIO has not started: %v", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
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
