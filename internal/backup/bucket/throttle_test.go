package bucket

import (
	"bytes"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"holdfast/internal/base/limit"
)

// strictServer accepts uploads only with a Content-Length, and keeps the last.
type strictServer struct{ object []byte }

func (s *strictServer) RoundTrip(request *http.Request) (response *http.Response, err error) {
	response = &http.Response{StatusCode: http.StatusOK, Header: http.Header{}, Body: http.NoBody, Request: request}
	if request.Body == nil {
		s.object = nil
		return response, nil
	}

	// Package http sends such a body in chunks.
	if request.ContentLength <= 0 {
		response.StatusCode = http.StatusLengthRequired
	}
	s.object, err = io.ReadAll(request.Body)
	if err == nil {
		err = request.Context().Err()
	}
	return response, err
}

func (s *strictServer) bucket(t *testing.T) Bucket {
	client, err := minio.NewCore("s3.test", &minio.Options{
		Creds:     credentials.NewStaticV4("id", "secret", ""),
		Region:    "here",
		Transport: pacedTransport{inner: s},
	})
	if err != nil {
		t.Fatal(err)
	}
	return &s3{client: *client, bucket: "backups"}
}

func TestEmptyObjectHasLength(t *testing.T) {
	if err := new(strictServer).bucket(t).Put(t.Context(), "empty", nil); err != nil {
		t.Errorf("Put of an empty object without TLS: got %v, want success", err)
	}
}

// TestSlowUpload throttles an upload so much that it takes longer than a request may.
func TestSlowUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			rate = 1 << 10
			want = requestTimeout + time.Minute
		)
		data := bytes.Repeat([]byte("x"), rate*int(want/time.Second))
		server := new(strictServer)
		dir := Dir(t.TempDir())

		for name, place := range map[string]Bucket{"S3": server.bucket(t), "a directory": dir} {
			ctx := WithThrottle(t.Context(), limit.NewThrottle(func() uint64 { return rate }))
			begin := time.Now()
			err := place.Put(ctx, "object", data)
			if took := time.Since(begin); err != nil || (took-want).Abs() > time.Second {
				t.Errorf("Put to %s: got %v after %v, want success after %v", name, err, took, want)
			}
		}

		stored, err := dir.Get(t.Context(), "object", 0, 0)
		if err != nil || !bytes.Equal(stored, data) || !bytes.Equal(server.object, data) {
			t.Errorf("the objects have %d and %d bytes (%v), want the %d that were sent",
				len(stored), len(server.object), err, len(data))
		}
	})
}
