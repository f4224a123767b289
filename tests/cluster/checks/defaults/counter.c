// counter FILE...: writes a rising number through mappings to the start and the end of each file, in that order.
#include <fcntl.h>
#include <stdint.h>
#include <sys/mman.h>
#include <unistd.h>

int main(int count, char **files) {
  volatile uint64_t *places[2 * count];
  int used = 0;
  for (int i = 1; i < count; i++) {
    int file = open(files[i], O_RDWR);
    off_t size = lseek(file, 0, SEEK_END);
    uint64_t *start = mmap(0, size, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (start == MAP_FAILED) return 1;
    places[used++] = start;
    places[used++] = start + size / 8 - 1;
  }
  for (uint64_t number = 1;; number++) {
    for (int i = 0; i < used; i++) *places[i] = number;
    usleep(1000);
  }
}
