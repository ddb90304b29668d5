package e2e_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"authd/zone/zonetest"
)

// A container runs the image from "make release" without a container engine. It provides only what
// an engine would: the image's files, user and command, and new PID and mount namespaces.
type container struct {
	*lab
	rootFSDir string   // unpacked file system of the image
	user      string   // "uid:gid" from the image's configuration
	command   []string // entry point and arguments from the image's configuration
	process   *zonetest.Process
}

// TestContainerSurvivesFencingAndUpgrade runs a node as process 1 of a container.
func TestContainerSurvivesFencingAndUpgrade(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	c := newContainer(l)
	c.start()
	c.eventually(labStartTimeout, "the container", func() error { return c.checkLogContains("Waiting for authd init") })
	c.mustExec("/usr/bin/authd", "init", "--public-ip", "127.0.0.1", "--no-start", "--recovery-file", "-")
	c.mustExec("/usr/bin/authd", "init", "p-dns.test", "--yes", "--no-wait")

	// Without a reserve, the node notices a full disk only when a write fails.
	l.runProgram("sed", "-i", `1i min_free_disk = "1B"`, filepath.Join(l.dir, "config/authd.toml"))
	c.mustExec("/bin/kill", "-TERM", "1")
	<-c.process.Done
	c.start()
	c.waitForReady()
	if out := c.mustExec("/usr/bin/authd", "tenant", "add", "acme"); !strings.Contains(out, "acme") {
		t.Errorf("authd tenant add printed %q, want it to name acme", out)
	}

	// The engine restarts a container that has exited.
	c.fenceByFillingDisk()
	c.eventually(labStartTimeout, "the container to exit", func() error {
		if c.process.IsRunning() {
			return errors.New("it is still running")
		}
		return nil
	})
	c.start()
	c.waitForReady()
	c.mustExec("/usr/bin/authd", "tenant", "add", "resumed")

	// An upgrade starts a new container with the existing data.
	c.mustExec("/bin/kill", "-TERM", "1")
	<-c.process.Done
	if c.process.Err != nil {
		t.Errorf("container exited with %v, want success", c.process.Err)
	}
	c.start()
	c.waitForReady()
	if out := c.mustExec("/usr/bin/authd", "tenant", "list"); !strings.Contains(out, "acme") {
		t.Errorf("authd tenant list after the upgrade printed %q, want it to include acme", out)
	}
	if out := c.mustExec("/bin/sh", "-c", "cat "+c.rootFSDir+"/proc/[0-9]*/stat"); strings.Contains(out, ") Z ") {
		t.Errorf("container has zombie processes:\n%s", out)
	}
}

// fenceByFillingDisk fills the disk until a failed write fences the node, and then frees the space.
// The node checks its free space every second and rejects changes if there is none, so the writes
// must follow immediately.
func (c *container) fenceByFillingDisk() {
	c.Helper()
	filler := filepath.Join(c.dir, "data/filler")
	written := 0
	write := func() error {
		written++
		_, err := c.tryExec("/usr/bin/authd", "tenant", "add",
			fmt.Sprintf("t%d", written), "--name", strings.Repeat("x", 200))
		return err
	}
	c.eventually(labStartTimeout, "a fenced node", func() error {
		if err := write(); err != nil {
			return fmt.Errorf("node has not yet noticed the free space: %w", err)
		}
		if out, err := exec.Command("dd", "if=/dev/zero", "of="+filler, "bs=4k").CombinedOutput(); err == nil {
			c.Fatalf("dd succeeded, want it to fill the disk: %s", out)
		}
		for i := 0; i < 100 && write() == nil; i++ {
		}
		logErr := c.checkLogContains("node is fenced")
		return errors.Join(logErr, os.Remove(filler))
	})
}

// newContainer builds and unpacks the image, and creates its empty volumes.
func newContainer(l *lab) *container {
	l.Helper()
	l.makeRelease("images")
	images, err := filepath.Glob(filepath.Join(l.dir, "dist/*_image_amd64.tar"))
	if err != nil || len(images) != 1 {
		l.Fatalf("built images = %q, %v; want exactly one", images, err)
	}
	image := filepath.Join(l.dir, "image")
	c := &container{lab: l, rootFSDir: filepath.Join(l.dir, "root")}
	l.runProgram("mkdir", "-p", image, c.rootFSDir)
	l.runProgram("tar", "-xf", images[0], "-C", image)
	var manifests []struct {
		Config string
		Layers []string
	}
	var imageConfig struct {
		Config struct {
			User            string
			Entrypoint, Cmd []string
		}
	}
	c.readJSON(filepath.Join(image, "manifest.json"), &manifests)
	c.readJSON(filepath.Join(image, manifests[0].Config), &imageConfig)
	l.runProgram("tar", "-xzf", filepath.Join(image, manifests[0].Layers[0]), "-C", c.rootFSDir)
	c.user = imageConfig.Config.User
	c.command = append(imageConfig.Config.Entrypoint, imageConfig.Config.Cmd...)

	l.runProgram("cp", "-a", filepath.Join(c.rootFSDir, "etc/authd-dns"), filepath.Join(l.dir, "config"))
	l.runProgram("mkdir", filepath.Join(l.dir, "data"))
	l.runProgram("mount", "-t", "tmpfs", "-o",
		"size=64m,mode=0700,uid="+strings.Split(c.user, ":")[0], "data", filepath.Join(l.dir, "data"))
	l.Cleanup(func() { l.runProgram("umount", "--lazy", filepath.Join(l.dir, "data")) })
	// Let unprivileged users bind port 53, as Docker does.
	l.runProgram("sysctl", "-qw", "net.ipv4.ip_unprivileged_port_start=0")
	return c
}

func (c *container) readJSON(path string, result any) {
	c.Helper()
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, result)
	}
	if err != nil {
		c.Fatal(err)
	}
}

// start runs the image's command as process 1. Only the configuration and the data directory are
// writable.
func (c *container) start() {
	c.Helper()
	const setup = `set -e
lab=$1 root=$2 user=$3; shift 3
read -r pid rest </proc/self/stat; echo $pid >$lab/container
mount --bind $root $root; cd $root
mkdir -p proc dev; mount -t proc proc proc; mount --rbind /dev dev
echo nameserver 127.0.0.1 >etc/resolv.conf # engines write this file too
mount --bind $lab/config etc/authd-dns; mount --bind $lab/data var/lib/authd-dns
mount -o remount,bind,ro $root
exec setpriv --no-new-privs --bounding-set -all,+sys_chroot,+setuid,+setgid env -i PATH=/usr/bin:/usr/sbin chroot --userspec=$user $root "$@"`
	args := append([]string{"--pid", "--fork", "--kill-child", "--mount", "--propagation",
		"private", "bash", "-c", setup, "container", c.dir, c.rootFSDir, c.user}, c.command...)
	c.process = c.lab.startProcess("container", exec.Command(c.requiredProgramPath("unshare"), args...))
}

// tryExec runs a program in the container's namespaces, like "docker exec". Only authd comes from
// the image; other programs are the host's.
func (c *container) tryExec(command ...string) (string, error) {
	pid, err := os.ReadFile(filepath.Join(c.dir, "container"))
	if err != nil {
		return "", err
	}
	args := []string{"--target=" + strings.TrimSpace(string(pid)), "--pid", "--mount"}
	if command[0] == "/usr/bin/authd" {
		args = append(args, "--root", "--setuid", strings.Split(c.user, ":")[0],
			"--setgid", strings.Split(c.user, ":")[1])
	}
	out, err := exec.Command(c.requiredProgramPath("nsenter"), append(args, command...)...).CombinedOutput()
	return string(out), err
}

func (c *container) mustExec(command ...string) string {
	c.Helper()
	out, err := c.tryExec(command...)
	if err != nil {
		c.Fatalf("%s: %v\n%s", strings.Join(command, " "), err, out)
	}
	return out
}

// checkLogContains returns an error unless the container is running and its log contains substr.
func (c *container) checkLogContains(substr string) error {
	if !c.process.IsRunning() {
		return fmt.Errorf("container exited: %w", zonetest.ErrStopWaiting)
	}
	text, err := os.ReadFile(c.process.LogFile)
	if err == nil && !strings.Contains(string(text), substr) {
		err = errors.New("expected message is not in the log yet")
	}
	return err
}

// waitForReady waits until the node has logged that it is ready, and answers DNS queries.
func (c *container) waitForReady() {
	c.Helper()
	c.eventually(labStartTimeout, "the node", func() error {
		if err := c.checkLogContains("msg=ready"); err != nil {
			return err
		}
		_, err := zonetest.Query("127.0.0.1:53", "x.test.", 6)
		return err
	})
}
