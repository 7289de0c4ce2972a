package bucket

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"holdfast/internal/base/platform"
)

// S3Config locates a prefix in an S3 bucket.
type S3Config struct {
	URL      string // s3://BUCKET/PREFIX
	Endpoint string // the server's URL; the default is Amazon's
	Region   string // the default is to ask the server
	// Credentials holds the lines aws_access_key_id and aws_secret_access_key, as in
	// ~/.aws/credentials. If it is nil, the machine's IAM role is used.
	Credentials []byte `secret:"text"`
}

const (
	amazonEndpoint = "https://s3.amazonaws.com"

	dialTimeout = 30 * time.Second
	// requestTimeout ends a transfer that has stalled. It lets a 16 MiB object pass at 30 KiB/s.
	// For a throttled upload, it applies to each piece.
	requestTimeout = 10 * time.Minute
	// maxAttempts is low so that an outage is reported soon. Callers resume their work later.
	maxAttempts = 4
)

// transport is shared, so that buckets need not be closed.
var transport = sync.OnceValues(func() (*http.Transport, error) {
	shared, err := minio.DefaultTransport(true /* secure */)
	if err != nil {
		return nil, err
	}

	shared.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		return platform.From(ctx).Dial(ctx, network, address, net.Dialer{Timeout: dialTimeout})
	}
	return shared, nil
})

type s3 struct {
	client              minio.Core
	url, bucket, prefix string
}

// S3 returns a Bucket in S3. It sends no request.
func S3(config S3Config) (Bucket, error) {
	endpoint, err := url.Parse(cmp.Or(config.Endpoint, amazonEndpoint))
	if err != nil {
		return nil, fmt.Errorf("the S3 endpoint: %w", err)
	}

	creds := credentials.NewIAM("" /* endpoint */)
	if config.Credentials != nil {
		if creds, err = parseCredentials(string(config.Credentials)); err != nil {
			return nil, err
		}
	}

	shared, err := transport()
	if err != nil {
		return nil, err
	}
	client, err := minio.NewCore(endpoint.Host, &minio.Options{
		Creds:      creds,
		Secure:     endpoint.Scheme != "http",
		Region:     config.Region,
		Transport:  pacedTransport{inner: shared},
		MaxRetries: maxAttempts,
	})
	if err != nil {
		return nil, fmt.Errorf("the S3 endpoint: %w", err)
	}

	// The prefix is empty or ends in a slash.
	location := strings.TrimPrefix(config.URL, "s3://")
	location = strings.TrimSuffix(location, "/") + "/"
	bucket, prefix, _ := strings.Cut(location, "/")
	return &s3{client: *client, url: config.URL, bucket: bucket, prefix: prefix}, nil
}

// PingS3 returns an error unless the server at an S3Config.Endpoint responds. The request is
// anonymous and names no bucket, so it costs nothing.
func PingS3(ctx context.Context, endpoint string) error {
	shared, err := transport()
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, cmp.Or(endpoint, amazonEndpoint), nil)
	if err != nil {
		return err
	}
	request.Close = true

	response, err := shared.RoundTrip(request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

// CheckCredentials returns an error if text cannot be S3Config.Credentials.
func CheckCredentials(text string) error {
	_, err := parseCredentials(text)
	return err
}

// parseCredentials reads a file like ~/.aws/credentials, in which the first value of each key
// counts. Unlike the library's parser, it never quotes its input in an error.
func parseCredentials(text string) (*credentials.Credentials, error) {
	values := map[string]string{}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(line, "=")
		key = strings.ToLower(strings.TrimSpace(key))
		if values[key] == "" {
			values[key] = strings.TrimSpace(value)
		}
	}

	id := values["aws_access_key_id"]
	secret := values["aws_secret_access_key"]
	if id == "" || secret == "" {
		return nil, errors.New(
			"the credentials file needs the lines aws_access_key_id=ID and aws_secret_access_key=SECRET")
	}
	return credentials.NewStaticV4(id, secret, values["aws_session_token"]), nil
}

func (b *s3) String() string { return b.url }

// explain adds the operation and the location to err, which may be nil. It turns the error for a
// missing object into fs.ErrNotExist.
func (b *s3) explain(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	if code := minio.ToErrorResponse(err).Code; code == minio.NoSuchKey || code == minio.NoSuchVersion {
		err = fs.ErrNotExist
	}
	host := b.client.EndpointURL().Host
	return requestError{fmt.Errorf("%s s3://%s/%s%s at %s: %w", verb, b.bucket, b.prefix, name, host, err)}
}

// ErrRequest matches the errors of requests to S3.
var ErrRequest = errors.New("a request to S3 has failed")

type requestError struct{ error }

func (e requestError) Unwrap() error      { return e.error }
func (requestError) Is(target error) bool { return target == ErrRequest }

func (b *s3) Put(ctx context.Context, name string, data []byte) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(requestTimeout, func() { cancel(context.DeadlineExceeded) })
	defer timer.Stop()
	ctx = context.WithValue(ctx, extendKey{}, func() { timer.Reset(requestTimeout) })

	// A bucket with Object Lock refuses an upload without a checksum. As that is signed, the body
	// need not be. The library would do that only without TLS, in an encoding that gives an empty
	// object no Content-Length, which some servers refuse.
	options := minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true, DisableContentSha256: true}
	_, err := b.client.Client.PutObject(ctx, b.bucket, b.prefix+name, bytes.NewReader(data), int64(len(data)), options)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return b.explain("write", name, err)
}

func (b *s3) Get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	return b.get(ctx, name, "" /* version */, off, length)
}

// get is like Get for a version of an object. The empty version is the current one.
func (b *s3) get(ctx context.Context, name, version string, off, length int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	options := minio.GetObjectOptions{VersionID: version}
	if length > 0 {
		// An HTTP range includes its end.
		if err := options.SetRange(off, off+length-1); err != nil {
			return nil, err
		}
	}

	body, _, _, err := b.client.GetObject(ctx, b.bucket, b.prefix+name, options)
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		// The object ends at or before off.
		return nil, nil
	}
	if err != nil {
		return nil, b.explain("read", name, err)
	}
	defer body.Close()

	data, err := io.ReadAll(body)
	return data, b.explain("read", name, err)
}

func (b *s3) List(ctx context.Context, dir string) (names []string, _ error) {
	if dir != "" {
		dir += "/"
	}

	prefix := b.prefix + dir
	for object := range b.client.ListObjectsIter(ctx, b.bucket, minio.ListObjectsOptions{Prefix: prefix}) {
		if object.Err != nil {
			return nil, b.explain("list", dir, object.Err)
		}

		// The key of a subdirectory ends in a slash, and the directory itself may be listed too.
		name := strings.TrimPrefix(object.Key, prefix)
		name = strings.TrimSuffix(name, "/")
		if name != "" {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	return names, context.Cause(ctx) // the iterator may end silently
}

func (b *s3) Delete(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	err := b.client.RemoveObject(ctx, b.bucket, b.prefix+name, minio.RemoveObjectOptions{})
	return b.explain("delete", name, err)
}
