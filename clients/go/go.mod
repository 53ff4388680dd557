module quorate.invalid/quorate

go 1.27
