// Package browser drives headless Chromium for the tests of the web page. It speaks the few
// commands of the W3C WebDriver protocol that they need to Debian's chromedriver.
package browser

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// timeout limits each wait for the page. It is long because the machine may be very busy.
const timeout = 2 * time.Minute

// Network starts the browser's processes and connects to them, for example in a namespace.
type Network interface {
	Command(ctx context.Context, name string, args ...string) *exec.Cmd
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// Host is the Network of this process.
type Host struct{}

// Command implements Network.
func (Host) Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, name, args...)
}

// Dial implements Network.
func (Host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

// Browser is one window. Its methods end the test if they fail.
type Browser struct {
	t    *testing.T
	http *http.Client
	url  string // of the WebDriver session
}

// Start starts a browser that accepts any certificate and resolves no names. When the test ends, it
// fails the test if a script has crashed or violated the page's security policy.
func Start(t *testing.T, network Network) *Browser {
	t.Helper()
	port := startDriver(t, network)

	dial := func(ctx context.Context, _, addr string) (net.Conn, error) { return network.Dial(ctx, addr) }
	browser := &Browser{
		t:    t,
		url:  "http://127.0.0.1:" + port + "/session",
		http: &http.Client{Timeout: 2 * timeout, Transport: &http.Transport{DialContext: dial}},
	}

	capabilities := object{
		"acceptInsecureCerts": true,
		"goog:loggingPrefs":   object{"browser": "SEVERE"},
		"timeouts":            object{"script": timeout.Milliseconds()},
		"goog:chromeOptions": object{"args": []string{
			"--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars",
			"--no-proxy-server", "--disable-background-networking", "--disable-component-update",
			"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*, EXCLUDE 10.94.*",
		}},
	}
	var session struct{ SessionID string }
	browser.must("", object{"capabilities": object{"alwaysMatch": capabilities}}, &session)
	browser.url += "/" + session.SessionID

	t.Cleanup(browser.checkConsole)
	browser.Emulate(Wide, "light")
	return browser
}

// startDriver starts a chromedriver that ends with the test, and returns its port.
func startDriver(t *testing.T, network Network) string {
	t.Helper()
	if _, err := exec.LookPath("chromedriver"); err != nil {
		t.Fatal("chromium-driver is not installed; run `./dev setup browser`")
	}
	dir, err := os.MkdirTemp("", "browser") // t.TempDir is too long for the browser's sockets
	if err != nil {
		t.Fatal(err)
	}

	cmd := network.Command(context.Background(), "chromedriver", "--port=0")
	cmd.Env = append(os.Environ(), "HOME="+dir, "TMPDIR="+dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	var draining sync.WaitGroup
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait() // reports the signal, and closes out
		draining.Wait()
		_ = os.RemoveAll(dir)
	})

	started := regexp.MustCompile(`successfully on port (\d+)`)
	lines := bufio.NewScanner(out)
	var match []string
	for match == nil {
		if !lines.Scan() {
			t.Fatal("chromedriver did not start")
		}
		match = started.FindStringSubmatch(lines.Text())
	}

	// The driver would block on a full pipe.
	draining.Go(func() { _, _ = io.Copy(io.Discard, out) })
	return match[1]
}

type object = map[string]any

// post sends a command, and decodes its value into result unless that is nil.
func (b *Browser) post(path string, body, result any) error {
	text, err := json.Marshal(body)
	if err != nil {
		return err
	}
	resp, err := b.http.Post(b.url+path, "application/json", bytes.NewReader(text))
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	var answer struct{ Value json.RawMessage }
	if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %.600s", path, answer.Value)
	}

	if result == nil {
		return nil
	}
	return json.Unmarshal(answer.Value, result)
}

func (b *Browser) must(path string, body, result any) {
	b.t.Helper()
	if err := b.post(path, body, result); err != nil {
		b.t.Fatal(err)
	}
}

func (b *Browser) devTools(command string, params object, result any) {
	b.t.Helper()
	b.must("/goog/cdp/execute", object{"cmd": command, "params": params}, result)
}

func (b *Browser) checkConsole() {
	var entries []struct{ Source, Message string }
	b.must("/se/log", object{"type": "browser"}, &entries)
	for _, e := range entries {
		if e.Source != "network" { // tests provoke refusals and kill nodes
			b.t.Errorf("in the browser's console: %s", e.Message)
		}
	}
}

// Open loads a URL.
func (b *Browser) Open(url string) {
	b.t.Helper()
	b.must("/url", object{"url": url}, nil)
}

// Eval runs the body of an asynchronous function in the page, and decodes its result.
func (b *Browser) Eval(script string, result any) {
	b.t.Helper()
	b.must("/execute/sync", object{"script": script, "args": []any{}}, result)
}

// retry calls f until it succeeds.
func (b *Browser) retry(f func() error) {
	b.t.Helper()
	deadline := time.Now().Add(timeout)
	for {
		err := f()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			b.t.Fatalf("%v\nThe page shows:\n%.5000s", err, cmp.Or(b.Text("dialog[open]"), b.Text("body")))
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// Text returns the visible text of the elements that match a CSS selector.
func (b *Browser) Text(selector string) (text string) {
	b.t.Helper()
	b.Eval(fmt.Sprintf(`return [...document.querySelectorAll(%q)].map(e => e.innerText).join("\n")`, selector), &text)
	return text
}

// Await waits until the text of the selected elements matches a regular expression.
func (b *Browser) Await(selector, pattern string) {
	b.t.Helper()
	want := regexp.MustCompile("(?s)" + pattern)
	b.retry(func() error {
		if !want.MatchString(b.Text(selector)) {
			return fmt.Errorf("%s does not show %q", selector, pattern)
		}
		return nil
	})
}

// findElement is a script that returns the last usable element that an XPath finds. A dialog comes
// last in the page, and makes everything else unusable.
const findElement = `
const found = document.evaluate(%q, document, null, XPathResult.ORDERED_NODE_SNAPSHOT_TYPE);
const all = Array.from({length: found.snapshotLength}, (_, i) => found.snapshotItem(i));
const scope = document.querySelector("dialog[open]") ?? document;
const last = all.findLast(e => scope.contains(e) && (e.closest("select") ?? e).checkVisibility());
last?.scrollIntoView({block: "center"});
window.clicked = false;
last?.addEventListener("click", () => { window.clicked = true }, {once: true});
return last`

// act sends a command to the element that findElement finds.
func (b *Browser) act(xpath, command string, body object) {
	b.t.Helper()
	b.retry(func() error {
		var found map[string]string
		b.Eval(fmt.Sprintf(findElement, xpath), &found)

		// An element is a map with a single entry, whose value is its ID.
		for _, id := range found {
			return b.post("/element/"+id+command, body, nil)
		}
		return errors.New("nothing matches " + xpath)
	})
}

// Click clicks with the mouse on the button, link, label or summary that has the given text or
// label.
func (b *Browser) Click(name string) {
	b.t.Helper()
	const clickable = `//*[self::button or self::a or self::label or self::summary][not(@disabled)]`
	xpath := fmt.Sprintf(`%s[normalize-space()=%q or @aria-label=%[2]q]`, clickable, name)

	// New data can move the element while the mouse is on its way.
	b.retry(func() error {
		b.t.Helper()
		b.settle()
		b.act(xpath, "/click", object{})

		var missed bool
		b.Eval(`return window.clicked === false`, &missed)
		if missed {
			return errors.New("the mouse misses " + name)
		}
		return nil
	})
}

// settle waits until the page has been drawn, and nothing on it is loading.
func (b *Browser) settle() {
	b.t.Helper()
	b.Eval(`do {
		await new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)));
	} while (document.querySelector("[aria-busy]"))`, nil)
}

// Fill replaces the text of the field that has the given label.
func (b *Browser) Fill(label, text string) {
	b.t.Helper()
	const selectAll = "\uE009a\uE000\uE003" // Control and A, then Backspace
	xpath := fmt.Sprintf(`//*[self::input or self::textarea][@id=//label[.=%q]/@for or @aria-label=%[1]q]`, label)
	b.settle()
	b.act(xpath, "/value", object{"text": selectAll + text})
}

// Choose selects the option that has the given value in the list that has the given label.
func (b *Browser) Choose(label, value string) {
	b.t.Helper()
	b.act(fmt.Sprintf(`//select[@id=//label[.=%q]/@for]/option[@value=%q]`, label, value), "/click", object{})
}

// Keys, as WebDriver encodes them.
const (
	Tab    = "\uE004"
	Enter  = "\uE007"
	Escape = "\uE00C"
)

// Press presses a key, and returns the label of the element that has the focus afterward.
func (b *Browser) Press(key string) (focused string) {
	b.t.Helper()
	stroke := []object{{"type": "keyDown", "value": key}, {"type": "keyUp", "value": key}}
	keyboard := object{"type": "key", "id": "keyboard", "actions": stroke}
	b.must("/actions", object{"actions": []object{keyboard}}, nil)

	b.Eval(`const e = document.activeElement; return e.ariaLabel ?? e.labels?.[0]?.innerText ?? e.innerText`, &focused)
	return focused
}

// Screen is the size of a window, in CSS pixels.
type Screen struct{ Width, Height int }

// The screens of a laptop and of a small phone.
var (
	Wide   = Screen{Width: 1280, Height: 860}
	Narrow = Screen{Width: 360, Height: 740}
)

// Emulate sets the window's size, and the color scheme "light" or "dark".
func (b *Browser) Emulate(s Screen, scheme string) {
	b.t.Helper()
	metrics := object{"width": s.Width, "height": s.Height, "deviceScaleFactor": 1, "mobile": false}
	b.devTools("Emulation.setDeviceMetricsOverride", metrics, nil)
	media := object{"features": []object{{"name": "prefers-color-scheme", "value": scheme}}}
	b.devTools("Emulation.setEmulatedMedia", media, nil)
	b.settle()
}

// Screenshot writes a PNG file of the page, up to the given height in pixels.
func (b *Browser) Screenshot(file string, maxHeight int) {
	b.t.Helper()
	var page Screen
	b.Eval(`const e = document.documentElement;
		scrollTo(0, 0);
		const hasDialog = document.querySelector("dialog[open]");
		return {Width: e.clientWidth, Height: hasDialog ? e.clientHeight : e.scrollHeight}`, &page)

	var shot struct{ Data []byte }
	clip := object{"x": 0, "y": 0, "width": page.Width, "height": min(page.Height, maxHeight), "scale": 1}
	b.devTools("Page.captureScreenshot", object{"captureBeyondViewport": true, "clip": clip}, &shot)
	if err := os.WriteFile(file, shot.Data, 0o644); err != nil {
		b.t.Fatal(err)
	}
}

// axe is the source of axe-core, which `./dev setup browser` downloads.
var axe = sync.OnceValues(func() ([]byte, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return nil, err
	}
	return os.ReadFile(filepath.Join(cache, "holdfast-test", "axe.min.js"))
})

// findProblems is a script that lists what Audit objects to.
const findProblems = `
const e = document.documentElement;
const wide = e.scrollWidth > e.clientWidth ? ["the page is " + e.scrollWidth + " pixels wide"] : [];
const found = await axe.run({preload: false, resultTypes: ["violations"], rules: {"target-size": {enabled: true}}});
const describe = v => v.nodes.slice(0, 3).map(n => v.id + ": " + n.html + "\n" + n.failureSummary);
return [...wide, ...found.violations.flatMap(describe)]`

// Audit checks the page as it is now, on a wide, light screen and on a narrow, dark one: axe-core
// must find no violation, and the page must fit. If SCREENSHOTS names a directory, Audit also saves
// a picture of each there.
func (b *Browser) Audit(name string) {
	b.t.Helper()
	source, err := axe()
	if err != nil {
		b.t.Fatalf("%v; run `./dev setup browser`", err)
	}

	var loaded bool
	b.Eval(`return "axe" in window`, &loaded)
	if !loaded {
		b.devTools("Runtime.evaluate", object{"expression": string(source)}, nil)
	}

	views := []struct {
		Screen
		scheme string
	}{{Screen: Narrow, scheme: "dark"}, {Screen: Wide, scheme: "light"}}
	for _, view := range views {
		b.Emulate(view.Screen, view.scheme)
		label := fmt.Sprintf("%s-%d-%s", name, view.Width, view.scheme)
		if dir := os.Getenv("SCREENSHOTS"); dir != "" {
			b.Screenshot(filepath.Join(dir, label+".png"), 3000)
		}

		var problems []string
		b.Eval(findProblems, &problems)
		if len(problems) > 0 {
			b.t.Errorf("%s:\n%s", label, strings.Join(problems, "\n"))
		}
	}
}
