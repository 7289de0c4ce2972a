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
	scope := "20260101/" + Region + "/" + service + "/aws4_request"
	req.Header.Set("Authorization", "AWS4-HMAC-SHA256 Credential=test/"+scope+", SignedHeaders=host, Signature=0")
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
		c.t.Errorf("moto answers %s %s with %s: %s (%v), want success", path, body, resp.Status, answer, err)
	}
	return string(answer)
}

// repeatInMoto repeats an EC2 call in moto, if there is one, and returns its answer.
func (c *Cloud) repeatInMoto(params url.Values) string {
	if c.Moto == "" {
		return ""
	}
	return c.toMoto("ec2", http.MethodPost, "/", params.Encode())
}

// create returns the ID for a new resource. With moto, it makes the call in params and takes the ID
// from the element idElement of the answer. Otherwise it makes up an ID with the prefix.
func (c *Cloud) create(prefix, idElement string, params url.Values) string {
	if c.Moto == "" {
		return c.newID(prefix)
	}
	answer := c.repeatInMoto(params)
	return c.extract(`<`+idElement+`>([^<]+)`, answer)
}

// createZone creates the hosted zone example.com, and returns its ID.
func (c *Cloud) createZone() string {
	if c.Moto == "" {
		return "Z0123456789ABC"
	}

	body := `<CreateHostedZoneRequest xmlns="https://route53.amazonaws.com/doc/2013-04-01/">` +
		`<Name>example.com</Name><CallerReference>` + c.VPC + `</CallerReference></CreateHostedZoneRequest>`
	answer := c.toMoto("route53", http.MethodPost, zonesPath, body)
	return c.extract(`<Id>/hostedzone/([^<]+)`, answer)
}

// extract returns what the pattern's first group matches in an answer of moto.
func (c *Cloud) extract(pattern, answer string) string {
	match := regexp.MustCompile(pattern).FindStringSubmatch(answer)
	if match == nil {
		c.t.Errorf("moto's answer is %s, want a match for %s", answer, pattern)
		return ""
	}
	return match[1]
}
