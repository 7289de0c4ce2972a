package awstest

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
)

func (c *Cloud) newID(prefix string) string {
	c.ids++
	return fmt.Sprintf("%s-%017x", prefix, c.ids)
}

// toMoto makes a request to moto. The model has accepted the request, so moto must too.
func (c *Cloud) toMoto(service, method, path, body string) string {
	req, err := http.NewRequest(method, c.Moto+path, strings.NewReader(body))
	if err != nil {
		c.t.Error(err)
		return ""
	}
	// moto selects the service by the credential's scope.
	req.Header.Set("Authorization", "AWS4-HMAC-SHA256 Credential=test/20260101/"+Region+"/"+service+"/aws4_request, SignedHeaders=host, Signature=0")
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if service == "route53" {
		req.Header.Set("Content-Type", "application/xml")
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		c.t.Errorf("moto: %v", err)
		return ""
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode >= http.StatusMultipleChoices {
		c.t.Errorf("moto answers %s %s with %s: %s (%v)", path, body, resp.Status, answer, err)
	}
	return string(answer)
}

// mirror repeats an EC2 call in moto, if there is one, and returns its answer.
func (c *Cloud) mirror(q url.Values) string {
	if c.Moto == "" {
		return ""
	}
	return c.toMoto("ec2", http.MethodPost, "/", q.Encode())
}

// create returns the ID for a new resource: the named element of moto's answer to q, if there is a
// moto.
func (c *Cloud) create(prefix, element string, q url.Values) string {
	if c.Moto == "" {
		return c.newID(prefix)
	}
	return c.extract(`<`+element+`>([^<]+)`, c.mirror(q))
}

func (c *Cloud) createZone() string {
	if c.Moto == "" {
		return "Z0123456789ABC"
	}
	return c.extract(`<Id>/hostedzone/([^<]+)`, c.toMoto("route53", http.MethodPost, zonesPath,
		`<CreateHostedZoneRequest xmlns="https://route53.amazonaws.com/doc/2013-04-01/"><Name>example.com</Name><CallerReference>`+c.VPC+`</CallerReference></CreateHostedZoneRequest>`))
}

func (c *Cloud) extract(pattern, answer string) string {
	m := regexp.MustCompile(pattern).FindStringSubmatch(answer)
	if m == nil {
		c.t.Errorf("moto's answer does not match %s: %s", pattern, answer)
		return ""
	}
	return m[1]
}
