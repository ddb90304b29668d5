package deploy

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"authd/internal/node/buildinfo"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// composePath is where "make test-system" installs Docker Compose.
const composePath = ".tools/compose-5.5.1"

// A containerLab follows docs/how-to/containers.md on machines that each run their own podman.
type containerLab struct {
	*freshHostEnv
	workstation *bareMachine // has the source in its working directory
}

// enterContainerLab is like [testnet.EnterLab], but skips the test without the flag -system.
func enterContainerLab(t *testing.T) *containerLab {
	t.Helper()
	if !*systemFlag {
		t.Skip("make test-system runs it")
	}
	l := testnet.EnterLab(t)
	if l == nil {
		return nil
	}
	repoDir, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	l.Setenv("PATH", repoDir+"/testdata/containers:"+os.Getenv("PATH")+":/usr/sbin")
	l.Setenv("CONTAINERS_CONF", repoDir+"/testdata/containers/containers.conf")
	l.Setenv("COMPOSE", testnet.RequirePrograms(t, filepath.Join(repoDir, composePath))[0])
	c := &containerLab{freshHostEnv: &freshHostEnv{installGuideEnv: &installGuideEnv{Lab: l}}}
	c.createNetwork()
	c.workstation = c.startPodmanMachine("192.0.2.9")
	c.workstation.run("cd " + repoDir + "; git ls-files -co --exclude-standard | " +
		"tar --ignore-failed-read -cT - | tar -xC " + bareMachineDir)
	return c
}

func (c *containerLab) startPodmanMachine(address string) *bareMachine {
	c.Helper()
	m := startBareMachine(c.Lab, address)
	m.run("mount -t tmpfs tmpfs /var/lib; mkdir -p /etc/cron.daily; ip route add default via 192.0.2.1")
	m.start("podman", "podman system service --time 0 unix:///run/podman.sock")
	m.waitFor("test -S /run/podman.sock")
	c.Cleanup(func() { c.destroy(m) })
	return m
}

// destroy ends a machine with all its files. It first removes the containers, because their cgroups
// would outlive the test.
func (c *containerLab) destroy(m *bareMachine) {
	if !m.process.IsRunning() {
		return
	}
	if c.Failed() {
		m.run("podman ps -aq | xargs -rn 1 podman logs --tail 30 || true")
	}
	m.run("podman rm --all --force --time 0")
	m.process.SignalAndWait(syscall.SIGKILL)
}

// blocks returns the code blocks below a heading of the guide, which must have want of them.
func (c *containerLab) blocks(heading string, want int) []string {
	c.Helper()
	text, err := os.ReadFile("../../../docs/how-to/containers.md")
	if err != nil {
		c.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")
	blocks := regexp.MustCompile(`(\n    .*)+`).FindAllString(section, -1)
	if len(blocks) != want {
		c.Fatalf("the guide has %d code blocks below %q, want %d", len(blocks), heading, want)
	}
	for i, block := range blocks {
		blocks[i] = strings.ReplaceAll(block, "\n    ", "\n")[1:]
	}
	return blocks
}

// block returns the only code block below a heading of the guide.
func (c *containerLab) block(heading string) string {
	c.Helper()
	return c.blocks(heading, 1)[0]
}

// waitForOutput waits until the output of p matches pattern, and returns the last group.
func (c *containerLab) waitForOutput(p *testnet.Process, pattern string) string {
	c.Helper()
	var match []string
	c.Eventually(testbed.Timeout, "output that matches "+pattern, func() error {
		wasRunning := p.IsRunning()
		if match = regexp.MustCompile(pattern).FindStringSubmatch(testnet.TailFile(p.LogFile, 1000)); match != nil {
			return nil
		} else if !wasRunning {
			return testnet.ErrStopWaiting
		}
		return errors.New("there is none")
	})
	return strings.TrimSpace(match[len(match)-1])
}

// followREADME prepares a terminal as the guide says, and runs the tour's curl command and the
// README's commands in it.
func (c *containerLab) followREADME(demo *testnet.Process, prepare string) {
	c.Helper()
	const saveShell = `{ alias; export -p; echo "cd $PWD"; } >/run/shell`
	c.workstation.run("export TMPDIR=/run\n" + prepare + "\n" + saveShell)
	paste := func(page, pattern string, want ...string) {
		c.Helper()
		text, err := os.ReadFile("../../../" + page)
		match := regexp.MustCompile(pattern).FindSubmatch(text)
		if match == nil {
			c.Fatalf("%s has no commands that match %s (error %v)", page, pattern, err)
		}
		c.workstation.run(". /run/shell\n"+string(match[1])+"\n"+saveShell, want...)
	}
	blockWith := func(text string) string { return "```sh\n([^`]*" + text + "[^`]*)```" }

	paste("docs/tutorial/tour.md", `\$ (.*AUTHD_TOKEN.*curl.*)`, `"name":"send.acme.example"`)
	paste("README.md", blockWith("/v1/tenants"), `"id":"wonka"`, "added 5 records")
	c.waitForOutput(demo, `wonka.example: mail is signed`)
	paste("README.md", blockWith("/rotate"), "v=DKIM1", `"rotated":`)
	c.waitForOutput(demo, `wonka.example: mail is signed with the new key`)
	paste("README.md", blockWith("NS send.acme.example"), "ns1.p-dns.test.", "v=spf1", "mx1.p-dns.test.", "192.0.2.80")
}

// TestDemoWithPodman builds the Dockerfile, and tries what the demo and the README suggest from
// outside its container.
func TestDemoWithPodman(t *testing.T) {
	c := enterContainerLab(t)
	if c == nil {
		return
	}
	m := c.workstation
	blocks := c.blocks("Try the demo", 2)
	build, run, _ := strings.Cut(blocks[0], "\n")
	m.run(build)
	m.run("docker run --rm authd version", buildinfo.Toolchain)
	// The machine's own address is not private.
	m.run("! docker run --rm --network host authd dev --container", "no private IPv4 address")

	demo := m.start("demo", run)
	suggestion := func(title string) string { return c.waitForOutput(demo, title+`  +(.*)\n`) }
	alias := suggestion("First") + "\n"
	c.waitForOutput(demo, `hooli.example: mail is signed`)
	const browse = "curl -sSfL --cookie cookies --cookie-jar cookies -o page "
	m.run(browse + suggestion("Be a new customer") + "; grep -q initech page")
	m.run(browse + suggestion("Delete a record") + "; grep -q _domainkey page")
	m.run(browse + suggestion("Open the console") + "\n" + browse + "http://127.0.0.1:8320/; grep -q /logout page")
	c.followREADME(demo, blocks[1])
	const listTenants = "curl -sSi http://127.0.0.1:8301/v1/tenants"
	m.run(listTenants, "401 Unauthorized")
	m.run(listTenants+" --oauth2-bearer "+c.waitForOutput(demo, `use the token (\S+) `), "globex")
	m.run("! curl -sS http://" + m.address + ":8310")

	// The application's webhook is at a private address outside the container.
	c.Run("ip", "addr", "add", "10.1.0.1/32", "dev", "lan")
	listener, err := net.Listen("tcp", "10.1.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	var hasEvent atomic.Bool
	go http.Serve(listener, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { hasEvent.Store(true) }))
	m.run(alias + "authd webhook add http://" + listener.Addr().String())

	m.run(alias + suggestion("Rotate a key"))
	c.waitForOutput(demo, `acme.example: mail is signed with the new key`)
	m.run(alias + m.run(suggestion("Steal a key")+" -sS | tail -n 1"))
	c.waitForOutput(demo, `receivers now reject the forged mail`)
	m.run(alias + "authd domain add soylent.example --tenant acme; " +
		"curl -sSf http://127.0.0.1:8310/all -d domain=soylent.example")
	c.Eventually(testbed.Timeout, "the webhook", func() error {
		if !hasEvent.Load() {
			return errors.New("it has received no event")
		}
		return nil
	})

	m.run(suggestion("Kill the leader"), "killed")
	c.waitForOutput(demo, `(?s) exited .* is now the leader`)
	m.run(suggestion("To restart it, run:"))
	m.waitForHealthyVoters(strings.Split(alias, "'")[1])

	m.run("docker kill --signal INT $(docker ps -q)")
	if <-demo.Done; demo.Err != nil {
		t.Errorf("the demo exited with %v, want success", demo.Err)
	}
}

const composeAuthd = "docker compose exec node authd"

// buildImage builds the image as if the source were the given release.
func (c *containerLab) buildImage(version string) {
	c.Helper()
	c.workstation.run("echo echo " + version + " >.ci/version\n" + c.block("1. Build the image"))
}

// startComposeMachine starts a machine with the image, compose.yml, and the given other files of the
// workstation.
func (c *containerLab) startComposeMachine(address string, files ...string) *bareMachine {
	c.Helper()
	m := c.startPodmanMachine(address)
	files = append(files, "authd-image.tar", "deploy/compose.yml", "testdata/containers/compose.override.yml")
	for _, name := range files {
		c.Run("cp", c.workstation.path(name), m.path(""))
	}
	return m
}

// allowLabNetworkScript lets a node check the delegation, whose name servers are not public.
const allowLabNetworkScript = `printf '[dns_checks]\nallowed_private_networks = ["192.0.2.0/24"]\n' >>config/authd.toml
docker compose restart`

// publishPrintedRecords publishes the records in a command's output at the operator's DNS provider.
func (c *containerLab) publishPrintedRecords(output string) {
	c.Helper()
	records := ""
	for _, record := range regexp.MustCompile(`\S+\. +(NS|A|CNAME) +\S+`).FindAllString(output, -1) {
		records += strings.Join(strings.Fields(record), " ") + "\n"
	}
	c.publishAtDNSProvider(records)
	c.resolver.SignalAndWait(syscall.SIGKILL) // as if its cache had expired
	c.startResolver()
}

// A composeCluster is the guide's cluster of three machines, with one customer.
type composeCluster struct {
	*containerLab
	machines   []*bareMachine
	keyName    string // of the customer's key, in the platform zone
	key        string // as dig prints it
	resolveKey string // a command that prints it
}

// startComposeCluster follows the guide's steps 2 to 5, with the workstation's image, which has the
// given version.
func (c *containerLab) startComposeCluster(version string) *composeCluster {
	c.Helper()
	c.startPublicDNS()
	c.workstation.run(c.block("2. Generate the key"))
	cluster := &composeCluster{containerLab: c}
	for _, address := range []string{machine1, machine2, machine3} {
		m := c.startComposeMachine(address, "kek")
		m.run(strings.Replace(c.block("3. Prepare each machine"), "v1.2.0", version, 1))
		cluster.machines = append(cluster.machines, m)
	}
	first, second := cluster.machines[0], cluster.machines[1]

	// The lab's own setting needs a restart, which interrupts the command.
	create := c.block("4. Create the cluster")
	c.publishPrintedRecords(c.waitForOutput(first.start("init", create), `(?s).*Waiting for the delegation`))
	first.run(allowLabNetworkScript)
	first.run(create, "confirmed in the parent zone")
	c.Run("mv", first.path("files/authd-recovery.key"), c.workstation.path(""))

	records := first.run(composeAuthd + " domain add news.acme.example")
	c.publishPrintedRecords(records)
	first.waitFor(composeAuthd+" domain verify news.acme.example", "ready")
	keyRecord := regexp.MustCompile(`(\S+\._domainkey\S+) +CNAME +(\S+)`).FindStringSubmatch(records)
	cluster.keyName = keyRecord[2]
	cluster.resolveKey = "dig +short TXT " + keyRecord[1] + " | grep p=MII"
	cluster.key = c.workstation.waitFor(cluster.resolveKey)

	grow := c.blocks("5. Add the other machines", 4)
	for _, m := range cluster.machines[1:] {
		invitation := first.run(strings.Replace(grow[0], second.address, m.address, 1))
		join := fillInJoin(grow[1], invitation)
		if m == second { // it queries its own address before ns2 moves there
			m.run(join + " --no-start")
			m.waitFor(composeAuthd+" tenant list", "default")
			m.run(allowLabNetworkScript)
		}
		c.publishPrintedRecords(m.run(join))
	}
	c.publishDelegation(first.run(expectFailure(grow[2])))
	first.waitFor(composeAuthd + " zone check")
	cluster.check()
	c.workstation.waitFor("dig +short ns2.p.acme.example @"+first.address, machine2, machine3)
	return cluster
}

// fillInJoin gives the guide's join commands the arguments that "authd node add" has printed.
func fillInJoin(commands, invitation string) string {
	arguments := regexp.MustCompile(`authd (join \S+ \S+)`).FindStringSubmatch(invitation)[1]
	return regexp.MustCompile(`join \S+ K7Q2…`).ReplaceAllLiteralString(commands, arguments)
}

// check waits until all nodes are healthy, and serve the customer's key.
func (c *composeCluster) check() {
	c.Helper()
	c.machines[0].waitForHealthyVoters(composeAuthd)
	for _, m := range c.machines {
		c.workstation.waitFor("dig +short TXT "+c.keyName+" @"+m.address, c.key)
	}
}

// TestComposeGuideWithPodman runs the guide's commands for Docker Compose. After each procedure, a
// customer's key must be in DNS.
func TestComposeGuideWithPodman(t *testing.T) {
	c := enterContainerLab(t)
	if c == nil {
		return
	}
	c.buildImage("v1.2.0")
	cluster := c.startComposeCluster("v1.2.0")
	first, second := cluster.machines[0], cluster.machines[1]

	backups := c.blocks("6. Set up backups", 2)
	_, recipient, _ := strings.Cut(first.run(backups[0]), "=")
	second.run(strings.Replace(backups[1], "age1…", recipient, 1))
	c.Run("cp", second.path(second.run("ls files/*.snapshot")), c.workstation.path("last.snapshot"))

	const callAPI = "curl -sSf --cacert config/ca.pem --connect-to ::192.0.2.12: https://api.acme.example:8301/ready"
	second.run("! "+callAPI, "certificate")
	second.run(`sed -i '/^\[api\]/a hosts = ["api.acme.example"]' config/authd.toml
docker compose exec node authd serve --check --config /etc/authd-dns/authd.toml &&
docker compose restart`)
	second.waitFor(callAPI)
	cluster.check()

	c.buildImage("v1.3.0")
	for _, m := range cluster.machines {
		c.Run("cp", c.workstation.path("authd-image.tar"), m.path(""))
		m.run(c.block("Upgrade"))
		cluster.check()
	}
	first.waitFor(c.blocks("5. Add the other machines", 4)[3] + " | grep -c '^node-.* v1.3.0' | grep -x 3")
	second.waitFor(callAPI)

	for _, m := range cluster.machines {
		c.destroy(m)
	}
	restore := c.blocks("Restore after losing everything", 3)
	m := c.startComposeMachine("192.0.2.14", "authd-recovery.key", "last.snapshot")
	m.run(restore[0])
	m.run(strings.Replace(c.block("3. Prepare each machine"), "v1.2.0", "v1.3.0", 1))
	c.publishPrintedRecords(m.run(restore[1]))
	m.run(allowLabNetworkScript)
	m.run(restore[2], "confirmed in the parent zone")
	c.workstation.waitFor(cluster.resolveKey, cluster.key)
	m.run("! grep -rl AGE-SECRET-KEY-1 --exclude authd-image.tar .")
	m.run(composeAuthd + " mail check hello@news.acme.example")
	m.run("docker compose stop; docker compose run --rm node serve --check --config /etc/authd-dns/authd.toml")
}

// TestComposeRestoreWithPodman restores a backup on the same machines, and goes back to the old data.
func TestComposeRestoreWithPodman(t *testing.T) {
	c := enterContainerLab(t)
	if c == nil {
		return
	}
	c.buildImage("v1.2.0")
	cluster := c.startComposeCluster("v1.2.0")
	restore := c.blocks("Restore a backup", 3)
	first, second, third := cluster.machines[0], cluster.machines[1], cluster.machines[2]
	c.Run("cp", c.workstation.path("authd-recovery.key"), first.path("files"))
	first.run("chown 65532 files/authd-recovery.key; " + composeAuthd + " backup save last.snapshot")
	first.run(composeAuthd + " tenant add newer")
	third.run("docker compose stop")
	printed := map[*bareMachine]string{first: first.run("docker compose stop\n" + restore[0])}
	first.waitFor(composeAuthd+" status -o json || true", `"serves_dns": true`)
	second.run("docker compose stop")
	first.run(restore[2] + "\nsh undone.sh\n" + composeAuthd + " tenant show newer")
	for _, m := range cluster.machines[1:] {
		printed[m] = m.run(fillInJoin(restore[1], first.run(composeAuthd+" node add "+m.address)))
	}
	cluster.check()
	first.run(composeAuthd + " mail check hello@news.acme.example")

	// These are the commands of the recovery guide, with the replacements for containers.
	const goBack = `docker compose stop &&
cd "$(docker volume inspect -f '{{.Mountpoint}}' authd-dns_data)" &&
old=set-aside/20270105T101500Z &&
test -f $old/authd.toml &&
find . -mindepth 1 -maxdepth 1 ! -name set-aside -exec mv -t "$(mktemp -d set-aside/new-XXXX)" {} + &&
mv $old/* . &&
cp authd.toml /srv/authd-dns/config/authd.toml &&
cd /srv/authd-dns &&
docker compose up -d`
	for _, m := range []*bareMachine{second, first, third} {
		m.run(fillInSetAside(goBack, printed[m]))
	}
	cluster.check()
	first.waitFor(composeAuthd + " status | grep -c '^node-[123] ' | grep -x 3")
}

// A node that a full disk has fenced exits once there is space, and compose.yml must restart it.
func TestFencedNodeRestartsWithPodman(t *testing.T) {
	c := enterContainerLab(t)
	if c == nil {
		return
	}
	c.buildImage("v1.2.0")
	c.workstation.run(c.block("2. Generate the key"))
	m := c.startComposeMachine("192.0.2.11", "kek")
	m.run(`mkdir data; mount -t tmpfs -o size=64m,mode=700,uid=65532 data data
sed -i 's,"data:,"./data:,' compose.yml`)
	m.run(c.block("3. Prepare each machine"))
	m.run(c.block("4. Create the cluster") + " --no-wait")
	// Without a reserve, the node notices a full disk only when a write fails.
	m.run(`sed -i '1i min_free_disk = "1B"' config/authd.toml; docker compose restart`)
	m.waitFor(composeAuthd + " tenant add acme")

	// The node checks its free space every second and rejects changes if there is none, so the
	// writes must follow immediately.
	id := m.run("docker ps -q")
	m.waitFor(fmt.Sprintf(`write() {
    curl -sSfo /dev/null --unix-socket data/api.sock http://localhost/v1/tenants \
      --json '{"id": "t'$SRANDOM'", "name": %q}'
}
write
cat /dev/zero >data/filler || true
for i in {1..100}; do write || break; done
rm data/filler
docker logs %s`, strings.Repeat("x", 200), id), "node is fenced")
	m.waitFor("[ $(docker inspect -f {{.RestartCount}} " + id + ") -gt 0 ]")
	m.waitFor(composeAuthd + " tenant add resumed")
	m.run(composeAuthd+" tenant list | grep -v xxx", "acme")
	m.run("dig +short @192.0.2.11 NS p.acme.example", "ns1.p.acme.example")
	if states := m.run("docker top " + id + " state"); strings.Contains(states, "Z") {
		t.Errorf("the container has zombie processes:\n%s", states)
	}
	m.run("docker compose stop; docker inspect -f status={{.State.ExitCode}} "+id, "status=0")
}
