package e2e_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"authd/zone/zonetest"
)

// manifest is what the test does of Kubernetes: it starts pods of a stateful set. Unknown fields of deploy/kubernetes.yml have no part
// in that.
type manifest struct {
	Kind string
	Spec struct {
		ServiceName string `yaml:"serviceName"`
		Replicas    int
		Template    struct {
			Spec struct {
				SecurityContext struct {
					RunAsUser  int `yaml:"runAsUser"`
					RunAsGroup int `yaml:"runAsGroup"`
					FSGroup    int `yaml:"fsGroup"`
					Sysctls    []struct{ Name, Value string }
				} `yaml:"securityContext"`
				Containers []struct {
					Args         []string
					VolumeMounts []struct {
						Name      string
						MountPath string `yaml:"mountPath"`
					} `yaml:"volumeMounts"`
					ReadinessProbe struct {
						HTTPGet struct{ Path string } `yaml:"httpGet"`
					} `yaml:"readinessProbe"`
				}
				Volumes []struct {
					Name   string
					Secret struct {
						SecretName  string `yaml:"secretName"`
						DefaultMode uint32 `yaml:"defaultMode"`
					}
				}
			}
		}
	}
}

// pods are the nodes as kubelet starts them: with files that belong to root, a volume for the data, and an address that
// changes with each start.
type pods struct {
	*lab
	set     manifest
	files   string // of "authd start --files"
	address map[string]string
	running map[string]*zonetest.Process
	next    int // the end of the next address
}

func TestNodesRunAsTheManifestsForKubernetesSay(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	p := &pods{lab: l, files: filepath.Join(l.dir, "mail-dns"), address: map[string]string{}, running: map[string]*zonetest.Process{}, next: 20}
	p.read("../../deploy/kubernetes.yml")
	l.run("ip", "link", "add", "lan", "type", "bridge")
	l.run("ip", "link", "set", "lan", "up")
	l.run("ip", "addr", "add", "10.0.0.1/24", "dev", "lan")
	binary := filepath.Join(l.dir, "authd")
	build := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-w", "-o", binary, "../../cmd/authd")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	var nodes, apis []string
	for i := range p.set.Spec.Replicas {
		nodes = append(nodes, fmt.Sprintf("authd-%d=authd-%d.%s:7301", i, i, p.set.Spec.ServiceName))
		apis = append(apis, fmt.Sprintf("authd-%d=0.0.0.0", i))
	}
	l.run(binary, "start", "--files", p.files, "--node", strings.Join(nodes, ","), "--api", strings.Join(apis, ","))
	for i := range p.set.Spec.Replicas {
		p.begin(fmt.Sprintf("authd-%d", i))
	}
	p.healthy()
	if _, err := p.try("authd-1", "tenant", "set", "acme"); err != nil {
		t.Fatal(err)
	}
	// A pod that is made anew has another address, and the old volume.
	for i := range p.set.Spec.Replicas {
		name := fmt.Sprintf("authd-%d", i)
		p.end(name)
		p.begin(name)
		p.healthy()
	}
	if out, err := p.try("authd-0", "tenant", "list"); err != nil || !strings.Contains(out, "acme") {
		t.Errorf("after all pods were made anew, the tenants are %q: %v", out, err)
	}
}

func (p *pods) read(path string) {
	p.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		p.Fatal(err)
	}
	for d := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var one manifest
		if err := d.Decode(&one); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			p.Fatal(err)
		}
		if one.Kind == "StatefulSet" {
			p.set = one
		}
	}
	if p.set.Spec.Replicas != 3 || len(p.set.Spec.Template.Spec.Containers) != 1 {
		p.Fatalf("%s has no set of three nodes: %+v", path, p.set)
	}
}

// begin starts a pod.
func (p *pods) begin(name string) {
	p.Helper()
	spec := p.set.Spec.Template.Spec
	root := filepath.Join(p.dir, "root-"+name)
	p.run("mkdir", "-p", root+"/usr/bin", root+"/etc", root+"/proc", root+"/dev", filepath.Join(p.dir, "volume-"+name))
	p.run("cp", filepath.Join(p.dir, "authd"), root+"/usr/bin/authd")
	for _, mount := range spec.Containers[0].VolumeMounts {
		at := root + mount.MountPath
		p.run("mkdir", "-p", at)
		for _, v := range spec.Volumes {
			if v.Name != mount.Name {
				continue
			}
			// The files are root's, and fsGroup may read them.
			p.run("cp", "-rT", filepath.Join(p.files, v.Secret.SecretName), at)
			p.run("chown", "-R", fmt.Sprintf("0:%d", spec.SecurityContext.FSGroup), at)
			p.run("bash", "-c", fmt.Sprintf("chmod %o %s/* && chmod 0755 %s", v.Secret.DefaultMode|0o440, at, at))
		}
	}
	volume := filepath.Join(p.dir, "volume-"+name)
	p.run("chown", fmt.Sprintf("0:%d", spec.SecurityContext.FSGroup), volume)
	p.run("chmod", "2775", volume)
	p.next++
	p.address[name] = fmt.Sprintf("10.0.0.%d", p.next)
	const setup = `set -e
lab=$1 name=$2 root=$3 user=$4 address=$5 port=$6; shift 6
read -r pid rest </proc/self/stat; echo $pid >$lab/pod-$name
until ip link show eth0 >/dev/null 2>&1; do sleep 0.05; done
ip link set lo up; ip link set eth0 up; ip addr add $address/24 dev eth0
for sysctl in $SYSCTLS; do /sbin/sysctl -qw $sysctl; done
mount --bind $root $root; cd $root
mount -t proc proc proc; mount --rbind /dev dev
mount --bind $lab/volume-$name var/lib/authd-dns
echo nameserver 10.0.0.1 >etc/resolv.conf # kubelet writes this file too
touch etc/hosts; mount --bind $lab/hosts etc/hosts
mount -o remount,bind,ro $root
exec setpriv --no-new-privs --bounding-set -all,+sys_chroot,+setuid,+setgid env -i PATH=/usr/bin:/usr/sbin chroot --userspec=$user $root /usr/bin/authd "$@"`
	p.names()
	port := fmt.Sprintf("pod%d", p.next)
	user := fmt.Sprintf("%d:%d", spec.SecurityContext.RunAsUser, spec.SecurityContext.RunAsGroup)
	args := []string{"--net", "--mount", "--propagation", "private", "bash", "-c", setup, "pod", p.dir, name, root, user, p.address[name], port}
	for _, arg := range spec.Containers[0].Args {
		args = append(args, strings.ReplaceAll(arg, "$(NODE)", name))
	}
	_ = os.Remove(filepath.Join(p.dir, "pod-"+name))
	c := exec.Command(p.program("unshare"), args...)
	c.Env = append(os.Environ(), "SYSCTLS=")
	for _, s := range spec.SecurityContext.Sysctls {
		c.Env[len(c.Env)-1] += s.Name + "=" + s.Value + " "
	}
	p.running[name] = p.start("pod-"+name, c)
	p.eventually(labSettle, "the network of "+name, func() error {
		pid, err := os.ReadFile(filepath.Join(p.dir, "pod-"+name))
		if err != nil || len(pid) == 0 {
			return fmt.Errorf("no process yet: %v", err)
		}
		// The lab is the first process of its namespace.
		out, err := exec.Command("nsenter", "--net=/proc/"+strings.TrimSpace(string(pid))+"/ns/net", "ip", "link", "add", "eth0", "type", "veth", "peer", "name", port, "netns", "1").CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		return err
	})
	p.run("ip", "link", "set", port, "master", "lan", "up")
}

// names does what the cluster's DNS does for the headless service.
func (p *pods) names() {
	text := "127.0.0.1 localhost\n"
	for name, address := range p.address {
		text += fmt.Sprintf("%s %s.%s\n", address, name, p.set.Spec.ServiceName)
	}
	if err := os.WriteFile(filepath.Join(p.dir, "hosts"), []byte(text), 0o644); err != nil {
		p.Fatal(err)
	}
}

// end deletes a pod. Its volume stays.
func (p *pods) end(name string) {
	p.Helper()
	if err := p.running[name].Cmd.Process.Signal(os.Interrupt); err != nil {
		p.Fatal(err)
	}
	<-p.running[name].Done
}

// try runs a command in a pod, as "kubectl exec" does.
func (p *pods) try(name string, command ...string) (string, error) {
	pid, err := os.ReadFile(filepath.Join(p.dir, "pod-"+name))
	if err != nil {
		return "", err
	}
	sc := p.set.Spec.Template.Spec.SecurityContext
	in := []string{"--target=" + strings.TrimSpace(string(pid)), "--net", "--mount", "--root", "--setuid", fmt.Sprint(sc.RunAsUser), "--setgid", fmt.Sprint(sc.RunAsGroup), "/usr/bin/authd"}
	out, err := exec.Command(p.program("nsenter"), append(in, command...)...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, out)
	}
	return string(out), err
}

// healthy waits until all nodes are, and answer DNS.
func (p *pods) healthy() {
	p.Helper()
	for name, address := range p.address {
		p.eventually(labStart, name, func() error {
			if !p.running[name].IsRunning() {
				return fmt.Errorf("the pod ended: %w", zonetest.ErrStopWaiting)
			}
			probe := p.set.Spec.Template.Spec.Containers[0].ReadinessProbe.HTTPGet
			if out, err := exec.Command("curl", "-skf", "https://"+address+":8301"+probe.Path).CombinedOutput(); err != nil {
				return fmt.Errorf("the readiness probe: %w: %s", err, out)
			}
			_, err := zonetest.Query(address+":53", "x.test.", 6)
			return err
		})
	}
}
