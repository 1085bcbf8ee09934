/* Prints results that must be the same with and without replink. Rust's runtime has its own versions of these functions. */
#include <complex.h>
#include <errno.h>
#include <math.h>
#include <stdio.h>

#include "replink.h"

int main(void) {
#ifndef WITHOUT_REPLINK
    replink_version();
#endif
    for (volatile double x = -20; x <= 20; x++) {
        errno = 0;
        double root = sqrt(x);
        printf("sqrt %a, errno %d\n", root, errno);
        errno = 0;
        double rest = fmod(7, x);
        printf("fmod %a, errno %d\n", rest, errno);
        printf("cbrt %a\n", cbrt(x));
        double complex quotient = (0.1 + x * I) / (x + 0.7 * I);
        printf("quotient %a %a\n", creal(quotient), cimag(quotient));
    }
    return 0;
}
