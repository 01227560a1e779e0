# Chromium loads pages while its node restarts in place, and HTTP/3 returns afterwards.
leave_first_process
FOUNDERS=1 TOP_KEYS='workers = 2'
start_all
for _ in 1 2; do
    browse restart 0
    within 20 prints ':status: 200' ngtcp2 /
done
