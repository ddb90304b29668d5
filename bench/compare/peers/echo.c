// This server shows what the kernel's UDP sockets cost. It answers every query with 450 bytes: the
// header, the question and a TXT record of padding. It is not safe for untrusted queries.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <string.h>

enum { PORT = 5503, SIZE = 450, BATCH = 64, HEADER = 12 };

static struct mmsghdr messages[BATCH];
static struct iovec vectors[BATCH];
static struct sockaddr_in senders[BATCH];
static unsigned char buffers[BATCH][SIZE];

int main(void)
{
	int fd = socket(AF_INET, SOCK_DGRAM, 0);
	struct sockaddr_in address = {AF_INET, htons(PORT), {htonl(INADDR_LOOPBACK)}};
	if (bind(fd, (void *)&address, sizeof address))
		err(1, "bind");
	for (int i = 0; i < BATCH; i++) {
		vectors[i] = (struct iovec){buffers[i], SIZE};
		messages[i].msg_hdr = (struct msghdr){&senders[i], sizeof *senders, &vectors[i], 1};
	}
	for (;;) {
		int n = recvmmsg(fd, messages, BATCH, MSG_WAITFORONE, NULL);
		for (int i = 0; i < n; i++) {
			unsigned char *p = buffers[i];
			int end = HEADER + strlen((char *)p + HEADER) + 5; // of the question
			int padding = SIZE - end - 12;
			p[2] |= 0x84; // QR and AA
			memcpy(p + 4, (char[]){0, 1, 0, 1, 0, 0, 0, 0}, 8);
			memcpy(p + end, (char[]){0xc0, HEADER, 0, 16, 0, 1, 0, 0, 14, 16, padding >> 8, padding}, 12);
		}
		if (n > 0)
			sendmmsg(fd, messages, n, 0);
	}
}
