/** The shop's own systems. A real shop would call its mail provider and its database here. */
export const backend = {
  async sendMail(to: string, text: string): Promise<void> {
    console.log(`mail to ${to}: ${text}`);
  },
  async bookPayment(customer: string, cents: number): Promise<void> {
    console.log(`booked ${cents} cents for ${customer}`);
  },
  async exportOrders(email: string, month: number): Promise<void> {
    console.log(`exported month ${month} for ${email}`);
  },
};
