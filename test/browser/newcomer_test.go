//go:build browser

package browser

import (
	"strings"
	"testing"

	"holdfast/internal/cli/demo"
)

// TestNewcomer makes the mistakes of a user who has not read the manual.
func TestNewcomer(t *testing.T) {
	site := startSite(t, calmTick)
	page := site.open(site.Nodes[0])

	mistypeSettings(page)
	saveOneSetting(page)
	nameUsers(page)
	typeDuringLookup(page)
	changeOwnPassword(page)
	startWithoutVolumes(page)
}

// TestNestedExport exports a directory that is in the snapshots of another export.
func TestNestedExport(t *testing.T) {
	site := startSite(t, calmTick)
	run := func(line string) string {
		out, err := site.shell("holdfast "+line, site.Nodes[0])
		site.check(err)
		return out
	}
	run("volume add main --listen " + site.address(1) + " --export /other --client 10.0.0.1")
	run("export add main /projects --client 127.0.0.0/8:rw,insecure --uid 1000 --audit changes --snapshots daily=7")
	outer := site.mount(site.address(1), "/projects", "laptop")
	_, err := outer.Mkdir(t.Context(), outer.Root(), "web", 0o777)
	site.check(err)
	site.writeFile(site.mount(site.address(1), "/projects/web", "desktop"), "index", "first")
	run("snapshot add main /projects monday")

	page := site.open(site.Nodes[0])
	page.visit("volumes/main/exports")
	page.Click("Add an export")
	page.Fill("Path", "/projects/web")
	page.Fill("Client 1", "10.1.2.4")
	page.Await("dialog", `clients of /projects will have no access to it: 127.0.0.0/8:rw,insecure`)
	page.Audit("nested")
	page.Click("Review")
	page.Await("dialog", `can no longer use it.*--client 10.1.2.4:rw\s`)
	page.follow("Back", "Add these clients", "Review")
	page.Await("dialog", "stay in the snapshots.*/projects/web admits clients that /projects does not list: 10.1.2.4")
	for _, untrue := range []string{"audit changes. If", "audit changes,", "No client will", "can no longer"} {
		if text := page.Text("dialog .note"); strings.Contains(text, untrue) {
			t.Errorf("the review says %q:\n%s", untrue, text)
		}
	}
	page.typeName("/projects/web")
	page.confirm(`export add main /projects/web --client 10.1.2.4:rw --client 127.0.0.0/8:rw,insecure`,
		"Export", "exports /projects/web")
	if listed := run("export list main"); strings.Count(listed, "with /projects") != 2 {
		t.Errorf("export list: got\n%s\nwant the quota and the snapshots with /projects", listed)
	}

	for _, view := range []string{"protection", "files", "exports?path=/projects/web"} {
		page.visit("volumes/main/" + view)
		page.Await("main", "with /projects: 7 daily")

		var offered []string
		page.Eval(`return [...document.querySelectorAll("main button")].map(button => button.ariaLabel ?? "")
			.filter(label => /(quota|snapshot).*\/projects\/web/.test(label))`, &offered)
		if len(offered) > 0 {
			t.Errorf("%s offers %q, which would be refused", view, offered)
		}
	}
	page.Audit("nested-export")

	inner := site.mount(site.address(1), "/projects/web", "tablet")
	site.check(inner.Remove(t.Context(), inner.Root(), "index"))
	page.Click("Browse files")
	page.Choose("Show", "snapshot monday")
	page.Click("Restore index from monday")
	page.confirm(`.*restore main /projects/web/index --snapshot monday`, "Restore", "Restored /projects/web/index")
	site.expectFile(inner, "index", "first")
}

func mistypeSettings(page console) {
	page.Click("Add a notification")
	page.Fill("Name", "ops")
	page.Fill("To", "ops@example.com, operator")
	page.Fill("From", "nfs@example.com")
	page.Fill("Server", "smtp.example.com")
	page.Click("Review")
	page.awaitProblem("To", `"operator" is not a plain mail address`)
	page.Audit("mail-refused")
	page.Fill("To", "ops@example.com")
	page.Click("Review")
	page.confirm(`alert add ops .*--server smtp.example.com:587`, "Add", "now go to ops")

	page.follow("Settings", "Add a notification")
	page.Fill("Name", "ops")
	page.Choose("Send by", "webhook")
	page.Fill("URL", "ftp://example.com/")
	page.Click("Review")
	page.awaitProblem("Name", "exists already")
	page.Fill("Name", "chat")
	page.follow("Review", "Add")
	page.awaitProblem("URL", "http")
	page.Click("Cancel")

	page.follow("Overview", "Add a backup job")
	page.Fill("Location", "backups")
	page.Click("Review")
	page.awaitProblem("Location", "")
	page.Fill("Location", "/backups")
	page.Fill("Every", "7d")
	page.Fill("Day of month", "1")
	page.Click("Review")
	page.awaitProblem("Day of month", "empty this field or “Every”")
	page.Click("Cancel")

	// The field of the refused value is folded away at first.
	page.visit("volumes/demo/settings")
	page.follow("More for demo", "Edit settings of demo", "More settings")
	page.Fill("Port on every node", "70000")
	page.follow("More settings", "Review")
	page.awaitProblem("Port on every node", "out of range")
	page.follow("Cancel", "Exports", "Add an export")
	page.Fill("Path", "data")
	page.Fill("Client 1", "10.0.0.0/24")
	page.Click("Review")
	page.awaitProblem("Path", "exported already")
	page.Fill("Path", "other")
	page.Fill("Client 1", "10.0.0.0/99")
	page.Click("Review")
	page.awaitProblem("Client 1", "99")
	page.Audit("client-refused")
	page.Click("Cancel")
}

func saveOneSetting(page console) {
	page.Eval(`const send = fetch;
		window.sent = [];
		window.fetch = (url, options) => {
			if (options.body) sent.push(options.body);
			return send(url, options);
		}`, nil)
	page.visit("volumes/demo/settings")
	page.Click("Change Size")
	page.Fill("Size", "500G")
	page.Click("Review")
	page.typeName("demo")
	page.confirm(`volume set demo --size 500GiB`, "Save", "was saved")
	page.Await("main", `Size.*500 GiB`)

	var sent string
	page.Eval(`return sent.at(-1)`, &sent)
	if want := `{"edits":[{"key":["volumes","demo","size"],"value":"500GiB","was":"0","new":false}]}`; sent != want {
		page.t.Errorf("the page has sent %s, want %s", sent, want)
	}
}

// nameUsers relies on the user daemon, which every Debian machine has with the ID 1.
func nameUsers(page console) {
	page.visit("volumes/demo/exports?path=/data")
	page.Await("[aria-label='Usage by owner']", `user 0 \(root\)`)
	page.follow("More for /data", "Set a quota in /data")
	page.Choose("Applies to", "user")
	page.Fill("User", "daemon")
	page.Fill("Size", "1g")
	page.Await("dialog", "user 1 is daemon")
	page.save("1GiB", `quota set demo /data --user 1 --size 1GiB`)

	site := page.site
	_, err := site.shell("holdfast quota set demo /data --user daemon --size 2GiB", site.Nodes[0])
	site.check(err)
	listed, err := site.shell("holdfast quota list demo /data", site.Nodes[0])
	if err != nil || !strings.Contains(listed, "user 0 (root)") || !strings.Contains(site.configuration(), "2GiB") {
		page.t.Errorf("quota list: got %s, %v; want root's name, and the quota that was set by name", listed, err)
	}
}

// typeDuringLookup types into one field at the moment when the name in another has been found.
func typeDuringLookup(page console) {
	page.visit("volumes/demo/exports?path=/data")
	page.follow("More for /data", "Set a quota in /data")
	page.Choose("Applies to", "user")

	var watching bool
	page.Eval(`
		const dialog = document.querySelector("dialog");
		const observer = new MutationObserver(() => {
			if (!dialog.textContent.includes("user 1 is daemon")) return;
			observer.disconnect();
			setTimeout(() => {
				const size = [...dialog.querySelectorAll("label")].find(l => l.textContent === "Size").control;
				size.value = "3g";
				size.dispatchEvent(new Event("input", {bubbles: true}));
			});
		});
		observer.observe(dialog, {childList: true, characterData: true, subtree: true});
		return true`, &watching)

	page.Fill("User", "daemon")
	page.Await("dialog", "user 1 is daemon")
	page.save("3GiB", `quota set demo /data --user 1 --size 3GiB`)
}

func changeOwnPassword(page console) {
	page.visit("users")
	page.Click("Add a user")
	page.Fill("Name", "bob")
	page.Fill("Password", "short")
	page.Click("Add")
	page.awaitProblem("Password", "10 to 256 characters")
	page.Fill("Password", password)
	page.confirm("user add bob --role viewer", "Add", "role viewer")

	other := page.site.open(page.site.Nodes[1])
	for _, browser := range []console{page, other} {
		browser.Click("Log out")
		browser.logIn("bob", password)
		browser.Await("header", "bob")
	}

	const next = "another long password"
	page.Click("Password")
	page.Fill("Present password", "a wrong guess")
	page.Fill("New password", next)
	page.Fill("Repeat the new password", next+Enter)
	page.awaitProblem("Present password", "not your present password")
	page.Audit("password")
	page.Fill("Present password", password+Enter)
	page.Await("dialog [role=status]", "was changed")
	page.follow("Close", "Nodes")
	page.Await("main", "3 nodes")

	other.Await("[role=alert]", "session has ended")
	other.logIn("bob", next)
	other.Await("header", "bob")
}

func startWithoutVolumes(page console) {
	site := page.site
	site.check(site.Holdfast(page.t.Context(), site.Nodes[0], "volume", "remove", demo.Volume, "--yes", demo.Volume))
	page.Click("Log out")
	page.Open(site.link(site.Nodes[0]))
	page.Await("main", "ready for its first volume.*Create the first volume")
	page.Click("Create a volume")
	page.Click("More settings")
	page.Audit("first-volume")
	if text := page.Text("main"); strings.Contains(text, "holdfast ") || strings.Contains(text, "ailover group") {
		page.t.Errorf("the first screen speaks of commands or failover groups:\n%s", text)
	}

	// The nodes of this site are in 127.0.0.0/8.
	var completed []string
	page.Eval(`const {networks, withPrefixLength} = await import("./base/known.js");
		networks.push("10.4.4.0/22", "fd00:1::/64");
		return ["127.0.0.50", "10.4.7.9", "10.4.8.9", "fd00:1::50", "10.4.7.9/24"].map(withPrefixLength)`, &completed)
	const want = "127.0.0.50/8 10.4.7.9/22 10.4.8.9 fd00:1::50/64 10.4.7.9/24"
	if got := strings.Join(completed, " "); got != want {
		page.t.Errorf("got the addresses %s, want %s", got, want)
	}
}
