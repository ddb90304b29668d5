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

// A kubeManifest holds the fields of deploy/kubernetes.yml that are needed to start the pods of a
// StatefulSet. Other fields are ignored.
type kubeManifest struct {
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

// A fakeKubelet runs nodes as the kubelet runs pods: with secrets that belong to root,
// persistent volumes, and a new IP address at each start.
type fakeKubelet struct {
	*lab
	statefulSet        kubeManifest
	ipByPod            map[string]string
	processByPod       map[string]*zonetest.Process
	lastAssignedIPByte int // last byte of the most recently assigned address
}

func TestKubernetesManifestRunsCluster(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	k := &fakeKubelet{
		lab:                l,
		ipByPod:            map[string]string{},
		processByPod:       map[string]*zonetest.Process{},
		lastAssignedIPByte: 20,
	}
	k.loadManifest("../../deploy/kubernetes.yml")
	l.runProgram("ip", "link", "add", "lan", "address", bridgeAddress, "type", "bridge")
	l.runProgram("ip", "link", "set", "lan", "up")
	l.runProgram("ip", "addr", "add", "10.0.0.1/24", "dev", "lan")
	binary := filepath.Join(l.dir, "authd")
	build := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-w", "-o", binary, "../../cmd/authd")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building authd: %v\n%s", err, out)
	}
	l.writeFile("secrets/authd-kek/kek", "1 "+strings.Repeat("1", 42)+"A=\n")
	for i := range k.statefulSet.Spec.Replicas {
		k.startPod(fmt.Sprintf("authd-%d", i))
	}
	k.followGuide()
	k.waitPodsReady()
	if _, err := k.execInPod("authd-1", "tenant", "add", "acme"); err != nil {
		t.Fatal(err)
	}
	// A recreated pod gets a new address and keeps its volume.
	for i := range k.statefulSet.Spec.Replicas {
		name := fmt.Sprintf("authd-%d", i)
		k.stopPod(name)
		k.startPod(name)
		k.waitPodsReady()
	}
	if out, err := k.execInPod("authd-0", "tenant", "list"); err != nil || !strings.Contains(out, "acme") {
		t.Errorf("tenant list after recreating all pods = %q, %v, want acme", out, err)
	}
}

// followGuide runs the commands with which docs/how-to/containers.md creates the cluster.
func (k *fakeKubelet) followGuide() {
	k.Helper()
	for name, p := range k.processByPod {
		k.eventually(labStartTimeout, name, func() error {
			if log := zonetest.TailFile(p.LogFile, 10); !strings.Contains(log, "Waiting for authd init") {
				return errors.New(log)
			}
			return nil
		})
	}
	token := ""
	for _, line := range commandsInSection(k.lab, "../../docs/how-to/containers.md", "### Create the cluster") {
		line, _, _ = strings.Cut(strings.ReplaceAll(line, "K7Q2…", token), " >")
		words := strings.Fields(line) // kubectl exec POD -- authd ARGUMENT...
		var out string
		// The first node may still be starting.
		k.eventually(labStartTimeout, line, func() (err error) {
			out, err = k.execInPod(words[2], words[5:]...)
			return err
		})
		if strings.Contains(line, "node add") {
			token = out[strings.LastIndex(out, " "):]
		}
	}
}

func (k *fakeKubelet) loadManifest(path string) {
	k.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		k.Fatal(err)
	}
	for d := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var doc kubeManifest
		if err := d.Decode(&doc); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			k.Fatal(err)
		}
		if doc.Kind == "StatefulSet" {
			k.statefulSet = doc
		}
	}
	if k.statefulSet.Spec.Replicas != 3 || len(k.statefulSet.Spec.Template.Spec.Containers) != 1 {
		k.Fatalf("%s has StatefulSet %+v, want 3 replicas with one container", path, k.statefulSet)
	}
}

// startPod starts a pod in new network and mount namespaces, and connects it to the bridge.
func (k *fakeKubelet) startPod(name string) {
	k.Helper()
	spec := k.statefulSet.Spec.Template.Spec
	root := filepath.Join(k.dir, "root-"+name)
	k.runProgram("mkdir", "-p", root+"/usr/bin", root+"/etc", root+"/proc", root+"/dev")
	k.runProgram("cp", filepath.Join(k.dir, "authd"), root+"/usr/bin/authd")
	var volumes []string
	for _, mount := range spec.Containers[0].VolumeMounts {
		mountDir := root + mount.MountPath
		k.runProgram("mkdir", "-p", mountDir)
		k.runProgram("chown", fmt.Sprintf("0:%d", spec.SecurityContext.FSGroup), mountDir)
		k.runProgram("chmod", "2775", mountDir)
		volumes = append(volumes, mount.MountPath)
		for _, v := range spec.Volumes {
			if v.Name != mount.Name {
				continue
			}
			// Secret files belong to root and are readable by fsGroup.
			k.runProgram("cp", "-rT", filepath.Join(k.dir, "secrets", v.Secret.SecretName), mountDir)
			k.runProgram("chown", "-R", fmt.Sprintf("0:%d", spec.SecurityContext.FSGroup), mountDir)
			k.runProgram("bash", "-c",
				fmt.Sprintf("chmod %o %s/* && chmod 0755 %s", v.Secret.DefaultMode|0o440, mountDir, mountDir))
		}
	}
	k.lastAssignedIPByte++
	k.ipByPod[name] = fmt.Sprintf("10.0.0.%d", k.lastAssignedIPByte)
	const setup = `set -e
lab=$1 name=$2 root=$3 user=$4 address=$5 port=$6; shift 6
read -r pid rest </proc/self/stat; echo $pid >$lab/pod-$name
until ip link show eth0 >/dev/null 2>&1; do sleep 0.05; done
ip link set lo up; ip link set eth0 up; ip addr add $address/24 dev eth0
for sysctl in $SYSCTLS; do /sbin/sysctl -qw $sysctl; done
mount --bind $root $root; cd $root
mount -t proc proc proc; mount --rbind /dev dev
for volume in $VOLUMES; do mount --bind .$volume .$volume; done
echo nameserver 10.0.0.1 >etc/resolv.conf # kubelet writes this file too
touch etc/hosts; mount --bind $lab/hosts etc/hosts
mount -o remount,bind,ro $root
exec setpriv --no-new-privs --bounding-set -all,+sys_chroot,+setuid,+setgid env -i PATH=/usr/bin:/usr/sbin chroot --userspec=$user $root /usr/bin/authd "$@"`
	k.writeHostsFile()
	port := fmt.Sprintf("pod%d", k.lastAssignedIPByte)
	user := fmt.Sprintf("%d:%d", spec.SecurityContext.RunAsUser, spec.SecurityContext.RunAsGroup)
	args := []string{"--net", "--mount", "--propagation", "private", "bash",
		"-c", setup, "pod", k.dir, name, root, user, k.ipByPod[name], port}
	args = append(args, spec.Containers[0].Args...)
	_ = os.Remove(filepath.Join(k.dir, "pod-"+name))
	c := exec.Command(k.requiredProgramPath("unshare"), args...)
	c.Env = append(os.Environ(), "VOLUMES="+strings.Join(volumes, " "), "SYSCTLS=")
	for _, s := range spec.SecurityContext.Sysctls {
		c.Env[len(c.Env)-1] += s.Name + "=" + s.Value + " "
	}
	k.processByPod[name] = k.startProcess("pod-"+name, c)
	k.eventually(labSettleTimeout, "the network of "+name, func() error {
		pid, err := os.ReadFile(filepath.Join(k.dir, "pod-"+name))
		if err != nil || len(pid) == 0 {
			return fmt.Errorf("no process yet: %v", err)
		}
		// PID 1 is the test process, so the peer end of the veth pair joins the lab's network
		// namespace.
		out, err := exec.Command("nsenter", "--net=/proc/"+strings.TrimSpace(string(pid))+"/ns/net", "ip",
			"link", "add", "eth0", "type", "veth", "peer", "name", port, "netns", "1").CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		return err
	})
	k.runProgram("ip", "link", "set", port, "master", "lan", "up")
}

// writeHostsFile publishes the pods' addresses, as the cluster DNS does for a headless service.
func (k *fakeKubelet) writeHostsFile() {
	text := "127.0.0.1 localhost\n"
	for name, address := range k.ipByPod {
		text += fmt.Sprintf("%s %s.%s\n", address, name, k.statefulSet.Spec.ServiceName)
	}
	if err := os.WriteFile(filepath.Join(k.dir, "hosts"), []byte(text), 0o644); err != nil {
		k.Fatal(err)
	}
}

// stopPod stops a pod and keeps its volume.
func (k *fakeKubelet) stopPod(name string) {
	k.Helper()
	if err := k.processByPod[name].Cmd.Process.Signal(os.Interrupt); err != nil {
		k.Fatal(err)
	}
	<-k.processByPod[name].Done
}

// execInPod runs authd in a pod, like "kubectl exec".
func (k *fakeKubelet) execInPod(name string, command ...string) (string, error) {
	pid, err := os.ReadFile(filepath.Join(k.dir, "pod-"+name))
	if err != nil {
		return "", err
	}
	sc := k.statefulSet.Spec.Template.Spec.SecurityContext
	nsenterArgs := []string{"--target=" + strings.TrimSpace(string(pid)), "--net", "--mount", "--root",
		"--setuid", fmt.Sprint(sc.RunAsUser), "--setgid", fmt.Sprint(sc.RunAsGroup), "/usr/bin/authd"}
	out, err := exec.Command(k.requiredProgramPath("nsenter"), append(nsenterArgs, command...)...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, out)
	}
	return string(out), err
}

// waitPodsReady waits until every pod passes its readiness probe and answers DNS queries.
func (k *fakeKubelet) waitPodsReady() {
	k.Helper()
	for name, address := range k.ipByPod {
		k.eventually(labStartTimeout, name, func() error {
			if !k.processByPod[name].IsRunning() {
				return fmt.Errorf("the pod exited: %w", zonetest.ErrStopWaiting)
			}
			probe := k.statefulSet.Spec.Template.Spec.Containers[0].ReadinessProbe.HTTPGet
			if out, err := exec.Command("curl", "-skf",
				"https://"+address+":8301"+probe.Path).CombinedOutput(); err != nil {
				return fmt.Errorf("readiness probe: %w: %s", err, out)
			}
			_, err := zonetest.Query(address+":53", "x.test.", 6)
			return err
		})
	}
}
